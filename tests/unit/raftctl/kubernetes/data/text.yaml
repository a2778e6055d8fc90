deeper:
  a:
  - b:
      c:
      - Lorem ipsum dolor sit amet, consectetur adipiscing elit, sed do eiusmod tempor
        incididunt ut labore et dolore magna aliqua. Ut enim ad minim veniam, quis
        nostrud exercitation
      - 'Lorem ipsum dolor sit amet, consectetur adipiscing elit, sed do eiusmod tempor
        incididunt ut labore et dolore magna aliqua. Ut enim ad minim veniam, quis
        nostrud exercitation:'
      - it's Lorem ipsum dolor sit amet, consectetur adipiscing elit, sed do eiusmod
        tempor incididunt ut labore et dolore magna aliqua. Ut enim ad minim veniam,
        quis nostrud exercitation
      - Lorem ipsum dolor sit amet,  consectetur adipiscing elit,  sed do eiusmod
        tempor incididunt ut labore et dolore magna aliqua. Ut enim ad minim veniam,  quis
        nostrud exercitation
      - "Lorem ipsum dolor sit amet, consectetur adipiscing elit, sed do eiusmod tempor
        incididunt ut labore et dolore magna aliqua. Ut enim ad minim veniam, quis
        nostrud exercitation\t"
      - "Lorem ipsum dolor sit amet,  consectetur adipiscing elit,  sed do eiusmod
        tempor incididunt ut labore et dolore magna aliqua. Ut enim ad minim veniam,
        \ quis nostrud exercitation\t"
      - xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx
      - xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx
        y
      - xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx
        y z
      - xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx
        y z
      - xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx
        y z
      - '''xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx
        y z'
      - |-
        Lorem ipsum dolor sit amet, consectetur adipiscing elit, sed do eiusmod tempor incididunt ut labore et dolore magna aliqua. Ut enim ad minim veniam, quis nostrud exercitation
        Lorem ipsum dolor sit amet, consectetur adipiscing elit, sed do eiusmod tempor incididunt ut labore et dolore magna aliqua. Ut enim ad minim veniam, quis nostrud exercitation
      - "Lorem ipsum é\U0001F600 sit amet, consectetur adipiscing elit, sed do eiusmod
        tempor incididunt ut labore et é\U0001F600e magna aliqua. Ut enim ad minim
        veniam, quis nostrud exercitation"
empty:
  a: {}
  b: []
  c:
  - []
  - {}
  - - - 1
    - - 2
      - - 3
keys:
- a b: 1
- "yes": 1
- "no": 1
- "On": 1
- "null": 1
- "~": 1
- "true": 1
- "1": 1
- "0": 1
- "01": 1
- "09": 1
- "0x1F": 1
- "0b11": 1
- "0o17": 1
- "1e3": 1
- 1e999: 1
- 12e45678: 1
- ".5": 1
- ._5: 1
- ".5_0": 1
- "1.5": 1
- "1_000": 1
- "+1": 1
- "-1": 1
- '-': 1
- --: 1
- '---': 1
- '--- a': 1
- '...': 1
- '?': 1
- '? a': 1
- ':': 1
- a:b: 1
- 'a: b': 1
- 'a:': 1
- :a: 1
- '#': 1
- a#b: 1
- 'a #b': 1
- '''q''': 1
- '"': 1
- \: 1
- /: 1
- '[a]': 1
- '{a}': 1
- '&': 1
- '*': 1
- '!': 1
- '|': 1
- '>': 1
- '%': 1
- '@': 1
- '`': 1
- =: 1
- <<: 1
- "2024-01-02": 1
- 2024-13-01: 1
- 2024-2-30: 1
- "2024-1-2T3:4:5Z": 1
- "2024-01-02T03:04:05.5+01:00": 1
- "2024-01-02 03:04:05": 1
- "12:30:45": 1
- "190:20:30.5": 1
- 1:60: 1
- é: 1
-  : 1
- "\uFEFF\x61\x20\x62": 1
- "a\uFEFF": 1
- "\U0001F600": 1
- "\t": 1
- "a\tb": 1
- "\e": 1
- ".inf": 1
- "-.INF": 1
- "+.inf": 1
- ".nan": 1
- ".NaN": 1
- .Nan: 1
- "99999999999999999999": 1
- "0xFFFFFFFFFFFFFFFF": 1
- 0xFFFFFFFFFFFFFFFFFFFF: 1
- "18446744073709551615": 1
- ' a': 1
- 'a ': 1
- ? |-
    a
    b
  : 1
- ? |
    a
    b
  : 1
- ? |+
    a

  : 1
- ? |2+

  : 1
- ? |2-

    a
  : 1
- ? |2-
     a
    b
  : 1
- ? "a \nb"
  : 1
- ? |-
    a
     b
  : 1
- ? "a\nb "
  : 1
- ? "a\t\nb"
  : 1
- nginx:1.25: 1
- k:{"port":80}: 1
- sha256:0a1b: 1
- "": 1
long:
- Lorem ipsum dolor sit amet, consectetur adipiscing elit, sed do eiusmod tempor incididunt
  ut labore et dolore magna aliqua. Ut enim ad minim veniam, quis nostrud exercitation
- 'Lorem ipsum dolor sit amet, consectetur adipiscing elit, sed do eiusmod tempor
  incididunt ut labore et dolore magna aliqua. Ut enim ad minim veniam, quis nostrud
  exercitation:'
- it's Lorem ipsum dolor sit amet, consectetur adipiscing elit, sed do eiusmod tempor
  incididunt ut labore et dolore magna aliqua. Ut enim ad minim veniam, quis nostrud
  exercitation
- Lorem ipsum dolor sit amet,  consectetur adipiscing elit,  sed do eiusmod tempor
  incididunt ut labore et dolore magna aliqua. Ut enim ad minim veniam,  quis nostrud
  exercitation
- "Lorem ipsum dolor sit amet, consectetur adipiscing elit, sed do eiusmod tempor
  incididunt ut labore et dolore magna aliqua. Ut enim ad minim veniam, quis nostrud
  exercitation\t"
- "Lorem ipsum dolor sit amet,  consectetur adipiscing elit,  sed do eiusmod tempor
  incididunt ut labore et dolore magna aliqua. Ut enim ad minim veniam,  quis nostrud
  exercitation\t"
- xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx
- xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx
  y
- xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx
  y z
- xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx
  y z
- xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx
  y z
- '''xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx
  y z'
- |-
  Lorem ipsum dolor sit amet, consectetur adipiscing elit, sed do eiusmod tempor incididunt ut labore et dolore magna aliqua. Ut enim ad minim veniam, quis nostrud exercitation
  Lorem ipsum dolor sit amet, consectetur adipiscing elit, sed do eiusmod tempor incididunt ut labore et dolore magna aliqua. Ut enim ad minim veniam, quis nostrud exercitation
- "Lorem ipsum é\U0001F600 sit amet, consectetur adipiscing elit, sed do eiusmod tempor
  incididunt ut labore et é\U0001F600e magna aliqua. Ut enim ad minim veniam, quis
  nostrud exercitation"
long keys:
  kkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkk: 1
  ? kkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkk
  : a: 1
    b:
    - 1
  ? mmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmm
  : - 1
    - a: 2
  ? nnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnn
  : x
  ? ooooooooooooooooooooooooooooooooooooooooooooooooooooooooooooooooooooooooooooooooooooooooooooooooooooooooooooooooooooooooooooooooo
    Lorem ipsum dolor sit amet, consectetur adipiscing elit, sed do eiusmod tempor
    incididunt ut labore et dolore magna aliqua. Ut enim ad minim veniam, quis nostrud
    exercitation
  : null
numbers:
- 0
- -1
- 9223372036854775807
- -9223372036854775808
- 18446744073709551615
- 1.5
- 0.1
- 0.0001
- 1e-05
- 123456.75
- 1.2345675e+06
- 1e+20
- 1e+21
- -0.25
- 1e+300
order:
- a1: 1
  a01: 1
  a9: 1
  a10: 1
  a010: 1
- "1": 1
  "9": 1
  "09": 1
  "10": 1
- .: 1
  _: 1
  "1": 1
  A: 1
  B: 1
  a: 1
  b: 1
- .: 1
  f:a: 1
  f:b: 1
  k:{"a":1}: 1
- a: 1
  a-b: 1
  a.b: 1
  a/b: 1
  aa: 1
- x10: 1
  x100: 1
  x1000: 1
text:
- a b
- "yes"
- "no"
- "On"
- "null"
- "~"
- "true"
- "1"
- "0"
- "01"
- "09"
- "0x1F"
- "0b11"
- "0o17"
- "1e3"
- 1e999
- 12e45678
- ".5"
- ._5
- ".5_0"
- "1.5"
- "1_000"
- "+1"
- "-1"
- '-'
- --
- '---'
- '--- a'
- '...'
- '?'
- '? a'
- ':'
- a:b
- 'a: b'
- 'a:'
- :a
- '#'
- a#b
- 'a #b'
- '''q'''
- '"'
- \
- /
- '[a]'
- '{a}'
- '&'
- '*'
- '!'
- '|'
- '>'
- '%'
- '@'
- '`'
- =
- <<
- "2024-01-02"
- 2024-13-01
- 2024-2-30
- "2024-1-2T3:4:5Z"
- "2024-01-02T03:04:05.5+01:00"
- "2024-01-02 03:04:05"
- "12:30:45"
- "190:20:30.5"
- 1:60
- é
-  
- "\uFEFF\x61\x20\x62"
- "a\uFEFF"
- "\U0001F600"
- "\t"
- "a\tb"
- "\e"
- ".inf"
- "-.INF"
- "+.inf"
- ".nan"
- ".NaN"
- .Nan
- "99999999999999999999"
- "0xFFFFFFFFFFFFFFFF"
- 0xFFFFFFFFFFFFFFFFFFFF
- "18446744073709551615"
- ' a'
- 'a '
- |-
  a
  b
- |
  a
  b
- |+
  a

- |2+

- |2-

  a
- |2-
   a
  b
- "a \nb"
- |-
  a
   b
- "a\nb "
- "a\t\nb"
- nginx:1.25
- k:{"port":80}
- sha256:0a1b
- ""
