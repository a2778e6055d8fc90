"""YAML is read as kubectl 1.34 reads it, unless that would drop a part of the input."""

import contextlib
import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.system import yaml_reader
from raftkv.system.text import InputError
from raftkv.system.yaml_reader import MAX_BYTES, MAX_CHARACTERS, MAX_DEPTH, parse

LAUGHS = "a0: &a0 [x]\n" + "".join(f"a{n + 1}: &a{n + 1} [{','.join([f'*a{n}'] * 10)}]\n" for n in range(7))


def refusal(document: str | bytes) -> str:
    with pytest.raises(InputError) as caught:
        parse(document.encode() if isinstance(document, str) else document, "f")
    message = str(caught.value)
    assert message.isprintable()
    assert "SECRET" not in message
    assert caught.value.__context__ is None
    return message


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("name:\tn1\t# c\n", {"name": "n1"}),
        ("a: &x {p: 1}\nb:\n  <<: *x\n", {"a": {"p": 1}, "b": {"p": 1}}),
        ("<<: [{p: 1}, {p: 2, q: 3, r: 4}]\nr: 5", {"p": 1, "q": 3, "r": 5}),
        ("'<<': {p: 1}", {"<<": {"p": 1}}),
        ("[&a 1, &a [&a 2], *a]", [1, [2], 2]),
        ("a: 1\na: 1", {"a": 1}),
        ("", None),
        ("---\n# c\n---\nname: é\n---\n...\n", {"name": "é"}),
        ("a: |\n  b\n  c\n", {"a": "b\nc\n"}),
        ("[3.0, 1e3, 0x10, 010, .5_0, ~]", [3, 1000, 16, 8, 0.5, None]),
        ("[._5, 1:20, 2024-01-02, 'no']", ["._5", "1:20", "2024-01-02", "no"]),
        ("9" * 5000, "9" * 5000),
        ("{on: 1, 0x10: 2, 1.5: 3, 'y': 4}", {"true": 1, "16": 2, "1.5": 3, "y": 4}),
        ("[!!str 1, !!int '1', !!binary aGk=, !!set {a}]", ["1", 1, "hi", {"a": None}]),
        ('\n\t{\n\t"a"\n: ["\\ud83d\\ude00", "\\ud83d", "\x7f"]\n}\n', {"a": ["😀", "\ufffd", "\x7f"]}),
        ('{"<<": {}}', {"<<": {}}),
        ('{"a": "\\ud83d\\ude00"} # c\n---\n', {"a": "😀"}),
        ('{"a": 99999999999999999999999}', {"a": 1e23}),
        ('{"a": [1,], b: 2}', {"a": [1], "b": 2}),
    ],
    ids=lambda value: str(value)[:30],
)
def test_a_document_is_read_in_every_encoding(text: str, expected: Any) -> None:
    saved = [f"\ufeff{text}".encode(encoding) for encoding in ("utf-8", "utf-16-le", "utf-16-be")]
    for data in (text.encode(), text.replace("\n", "\r\n").encode(), *saved):
        assert json.dumps(parse(data, "f").plain()) == json.dumps(expected)


def test_nodes_have_their_text_and_the_line_of_their_key() -> None:
    root = parse(b"# c\na: &x 1.10\nb:\n  *x\n", "f")
    assert [(node.value, node.text, node.line) for node in root.value.values()] == [(1.1, "1.10", 2), (1.1, "1.10", 3)]
    assert root.plain(typed=False) == {"a": "1.10", "b": "1.10"}


@pytest.mark.parametrize(
    ("text", "start"),
    [
        ("SECRET: 1\nb: 2\nSECRET: true", "f, line 3: a key occurs twice, first in line 1"),
        ("on: 1\ntrue: 2", "f, line 2: a key occurs twice"),
        ('{"a": 1,\n"a": 2}', "f, line 2: a key occurs twice"),
        ("a: 1\n---\n---\nb: 2", "f, line 4: a second document"),
        ('{"a":\n1}\n{"b": 2}', "f, line 3: a second document"),
        ("a: 1\n...\nb: 2", "f, line 3: not YAML"),
        ("p: 2\n<<: {p: 1}", "f, line 2: << would replace"),
        ("<<: {p: 2}\n<<: {p: 1}", "f, line 2: << would replace"),
        ("<<: SECRET", "f, line 1: << needs a mapping"),
        ("a: !SECRET b", "f, line 1: a tag is unknown"),
        ("a: !!python/object/apply:os.getpid []", "f, line 1: a tag is unknown"),
        ("a: !!int SECRET", "f, line 1: a value is not a !!int"),
        ("a: !!binary /w==", "f, line 1: a !!binary value"),
        ("a: *SECRET", "f, line 1: an alias has no anchor"),
        ("a: &x [*x]", "f, line 1: an alias is inside"),
        ("a: &x {<<: *x}", "f, line 1: an alias is inside"),
        ("a: {{ SECRET }}", "f, line 1: a key is not a string"),
        ("1.10: a", "f, line 1: a key is not a string"),
        ("a:\n\tb: SECRET", "f, line 2: not YAML"),
        ('a: "SECRET\n\n', "f, line 3: not YAML (found unexpected end of stream while scanning a quoted scalar"),
        ('{"a": 1e999}', "f: a number is infinite"),
        (b"a: SECRET\xe9\n\n\n", "f: byte 11 is not text"),
        ("a: 1".encode("utf-16-le"), "f: byte 2 is not text"),
    ],
)
def test_a_refusal_has_its_line_and_quotes_nothing(text: str | bytes, start: str) -> None:
    assert refusal(text).startswith(start)


@pytest.mark.parametrize(("opening", "closing"), [("[", "]"), ("- ", ""), ('{"a": ', "}")])
def test_nesting_is_limited(opening: str, closing: str) -> None:
    parse(f"{opening * MAX_DEPTH}1{closing * MAX_DEPTH}".encode(), "f").plain()
    for depth in (MAX_DEPTH + 1, 1000, 100_000):
        assert "deeper than the limit of 150" in refusal(f"{opening * depth}1{closing * depth}")


def test_aliases_count_as_copies() -> None:
    assert "exceeds the limit of 300,000" in refusal(LAUGHS)
    assert "exceeds the limit" in refusal(f"a: &a {'x' * 100_000}\nb: [{'*a,' * 50}]")
    assert "deeper than" in refusal("- &a []\n" + "".join(f"- &{'a' * (n + 1)} [*{'a' * n}]\n" for n in range(1, 200)))


@pytest.mark.parametrize(
    "text",
    ["[" + "1," * 100 + "]", json.dumps({"a": [1] * 100}), "---\n" * 101, "{<<: " * 20 + "{a,b,c,d}" + "}" * 20],
)
def test_values_are_limited(text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(yaml_reader, "MAX_VALUES", 100)
    assert "exceeds the limit" in refusal(text)


def test_json_stays_json_whatever_its_strings_contain(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(yaml_reader, "MAX_VALUES", 7)
    # libyaml would refuse the emoji, which Python writes as a surrogate pair.
    value = {"a": '\N{ROCKET} "[{,:\\' * 100, "b": [1.5, None]}
    assert parse(json.dumps(value).encode(), "f").plain() == value


def test_size_and_directives_are_limited() -> None:
    assert "longer than the limit" in refusal(b"#" * (MAX_BYTES + 1))
    assert "4,194,304 characters" in refusal(f"a: {'x' * MAX_CHARACTERS}")
    assert "4,194,304 characters" in refusal(json.dumps({"a": "x" * MAX_CHARACTERS}))
    directives = "".join(f"%TAG !a{n}! x\n" for n in range(1001)) + "---\n"
    assert "%TAG directives" in refusal(directives)
    assert "%TAG directives" in refusal(directives.encode("utf-16"))


@pytest.mark.slow
@given(st.lists(st.sampled_from([*"a1[]{},\"'\n\t#|!?", ": ", "- ", " ", "&a ", "*a", "<<: ", "---\n", "!!float "])))
def test_any_text_is_read_or_refused(parts: list[str]) -> None:
    with contextlib.suppress(InputError):
        json.dumps(parse("".join(parts).encode(), "f").plain())
