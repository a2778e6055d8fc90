"""The input of `txn` is either refused, or nothing of it is dropped."""

import io
import random
import re
from collections import Counter

import click
import pytest

from raftctl import session
from raftctl.commands import txn
from raftctl.failure import Failure
from raftctl.golang import raw
from raftkv.pb.rpc_pb2 import TxnRequest


def read(script: str, **flags: str) -> TxnRequest:
    with click.Context(txn.txn, obj=session.Session(flags)):
        return txn.read_transaction(io.BufferedReader(io.BytesIO(raw(script))))


@pytest.fixture(autouse=True)
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(txn, "PIPE_SECONDS", 60)


@pytest.mark.parametrize("character", "\u3000\xa0\u2003\u2028\x85\v\x1c\x1f\0\ufeff\udcff'\"")
def test_only_ascii_spaces_separate_words(character: str) -> None:
    (request,) = read(f"\ndel /app/山田{character}太郎\n\n\n").success
    deleted = request.request_delete_range
    assert (deleted.key, deleted.range_end) == (raw(f"/app/山田{character}太郎"), b"")


def test_apostrophes_are_not_quotes() -> None:
    (request,) = read("\nput /users/o'brien l'été\n\n\n").success
    assert (request.request_put.key, request.request_put.value) == (b"/users/o'brien", raw("l'été"))


def test_a_bom_crlf_and_empty_lines_at_the_end_make_no_difference() -> None:
    for script in ('mod("k") = "0"\n\nput k "a b"\n\nget k\n\n', "\nput k v\n\n\n"):
        assert read("\ufeff" + script.replace("\n", "\r\n") + "\r\n \n") == read(script)


@pytest.mark.parametrize(
    ("script", "error"),
    [
        ('mod("k") = "0" && mod("x") > "0"\n\nput k v\n\n\n', "line 1: && .* follows the comparison: write each"),
        ('mod("k") = "0""1"\n\n\n\n', 'line 1: "1" follows the comparison'),
        ('\nput k {"a": 1}\n\n\n', "line 2: unexpected argument 1}: put quotes around"),
        ('mod("k") > "0"\n\n\nput k v\n\n\nget k\n\n', "line 7: text follows the third part"),
        ("\n\n\nget k", "line 4: text follows the third part"),
        ("\nget k\nget a b c\n\n\n", "line 3: unexpected argument c"),
        ("\n\ndel k # old\n\n", "line 3: unexpected argument old"),
        ('\nput k "open\n\n\n', 'line 2: "open: the closing quote is missing'),
        ("\ndel 'a b\n\n\n", "line 2: 'a: the closing quote is missing"),
        ("\ndel a '\n\n\n", "line 2: ': the closing quote is missing"),
        ('\ndel "a"z\n\n\n', 'line 2: text adjoins the closing quote of "a"'),
        ("\ndel 'it''s'\n\n\n", "line 2: text adjoins the closing quote of 'it'"),
        ('\ndel /app/"a z"\n\n\n', 'line 2: the quotes up to z" do not join words'),
        ("\ndel app'a z'\n\n\n", "line 2: the quotes up to z' do not join words"),
        ("\ndel /app/'a y'z\n\n\n", "line 2: the quotes up to y'z do not join words"),
        ("\ndel `a z`\n\n\n", "line 2: the quotes up to z` do not join words"),
        ("\ndel --prefix /app/\u3000\n\n\n", r"line 2: the last word ends with the space U\+3000"),
        ("\nput k -1\n\n\n", "line 2: unknown flag -1: .* put -- before"),
        ("\nput k" + " v" * 1000 + "\n\n\n", "line 2: it has more than 1,000 words"),
        ('\nput k "\x1b' + "v" * 5000 + "\n\n\n", r'line 2: "\\x1bv{98}\.\.\.v+: the closing quote is missing'),
    ],
    ids=lambda text: ascii(text[:30]),
)
def test_leftovers_are_refused_with_their_line(script: str, error: str) -> None:
    with pytest.raises(Failure, match=f"^{error}"):
        read(script)


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-32"])
@pytest.mark.parametrize("script", ['mod("k") = "0"\n\n\n\n', "\nput k v\n\n\n", "\r\nput k v\r\n\r\n\r\n"])
def test_another_encoding_is_named(script: str, encoding: str) -> None:
    with pytest.raises(Failure, match="not in the encoding UTF-8"):
        read(script.encode(encoding).decode(errors="surrogateescape"))


@pytest.mark.parametrize(
    ("script", "error"),
    [
        ("\nput k " + "v" * 5120 + "\n\n\n", "longer than the limit of 5,120 bytes.* raise --max-request-bytes"),
        ("\n" + f"put k {'v' * 2000}\n" * 3 + "\n\n", "longer than the limit of 5,120 bytes"),
        ("\n" * 6000, "longer than the limit of 5,120 bytes"),
        ("\n" + "get k\n" * 8 + "\n\n", "more than 10 lines.* raise --max-request-bytes"),
    ],
    ids=["line", "whole", "rest", "lines"],
)
def test_the_limits_can_be_raised(monkeypatch: pytest.MonkeyPatch, script: str, error: str) -> None:
    monkeypatch.setattr(session, "INPUT_BYTES", 5120)
    with pytest.raises(Failure, match=error):
        read(script)
    read(script, **{"max-request-bytes": "10000"})


ETCDCTL_WORD = re.compile(r""""(?:[^"\\]|\\.)*"|'[^']*'|[^'"\t\n\f\r ][^\t\n\f\r ]*""")
"""Where etcdctl finds words."""
PAYLOAD = "ABC山\udcff&#\x1c"
"""Characters that are in no name of a command or target."""
NOISE = [*PAYLOAD, *" \t\r\n\"'`\u3000\xa0\v", " B", ' "C"', "\n\n", "\nget A\n"]


def generate(rng: random.Random) -> str:
    """Return a valid transaction, with up to three insertions."""

    def word(quotes: str) -> str:
        quote = rng.choice(quotes).strip()
        return quote + "".join(rng.choices(PAYLOAD + " " * bool(quote), k=rng.randint(1, 3))) + quote

    def request() -> str:
        name = rng.choice(["put", "get", "del"])
        return " ".join([name, *(word("\"' ") for _ in range(2 if name == "put" else rng.randint(1, 2)))])

    def compare() -> str:
        return "value({}) = {}".format(word('"`'), word('"`'))

    parts = ("".join(f"{line()}\n" for _ in range(rng.randint(0, 2))) for line in (compare, request, request))
    script = "\n".join([*parts, ""])
    for _ in range(rng.randint(0, 3)):
        at = rng.randint(0, len(script))
        script = script[:at] + rng.choice(NOISE) + script[at:]
    return script


@pytest.mark.slow
def test_an_input_is_refused_or_nothing_of_it_is_dropped() -> None:
    outcomes = Counter[bool]()
    for seed in range(1200):
        script = generate(random.Random(seed))
        try:
            request = read(script)
        except Failure as error:
            assert len(str(error).splitlines()) == 1, seed
            outcomes[False] += 1
            continue
        outcomes[True] += 1
        sent = [[one.key, one.value] for one in request.compare]
        for one in (*request.success, *request.failure):
            inner = getattr(one, one.WhichOneof("request"))
            sent.append([inner.key, inner.value if one.HasField("request_put") else inner.range_end])
        everything = b"".join(word for words in sent for word in words).decode(errors="surrogateescape")
        assert [one for one in everything if one in PAYLOAD] == [one for one in script if one in PAYLOAD], seed
        lines = [line for whole in script.split("\n") if (line := whole.strip(" \t\r\v\xa0\u3000"))]
        for line, words in list(zip(lines, sent, strict=True))[len(request.compare) :]:
            assert not ETCDCTL_WORD.sub("", line).strip(" \t\r"), seed
            expected = [raw(one[1:-1] if one[0] in "\"'" else one) for one in ETCDCTL_WORD.findall(line)[1:]]
            assert words in (expected, [*expected, b""]), seed
    assert min(outcomes[True], outcomes[False]) > 200
