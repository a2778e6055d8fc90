"""YAML is read back unchanged, and resembles that of kubectl, whose library made data/text.yaml from data/text.json."""

import difflib
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from raftctl.kubernetes import yaml as module
from raftctl.kubernetes.yaml import dump
from tests.support.programs.kubernetes import AMBIGUOUS_TEXTS

DATA = Path(__file__).parent / "data"
JSON, YAML = json.loads((DATA / "text.json").read_text()), (DATA / "text.yaml").read_bytes().decode()


def load(document: bytes) -> Any:
    return module.load(document, "f")


def test_the_output_of_libyaml_differs_from_kubectls_only_as_documented() -> None:
    quoted = ("'='", "'<<'", '"2024-13-01"', '"2024-2-30"', '"\\uFEFFa b"', "'0xFFFFFFFFFFFFFFFFFFFF'")
    numbers = ("1.0e-05", "1234567.5", "1.0e+20", "1.0e+21", "1.0e+300")
    changes = list(difflib.ndiff(YAML.split("\n"), dump(JSON).split("\n")))
    added = [line.removeprefix("+ - ") for line in changes if line.startswith("+")]
    assert added == [*(f"{key}: 1" for key in quoted), *numbers, *quoted]
    assert sum(line.startswith("-") for line in changes) == len(added)


@pytest.mark.parametrize("part", ["empty", "order"])
def test_keys_are_ordered_and_indented_as_by_kubectl(part: str) -> None:
    assert "\n" + dump({part: JSON[part]}) in YAML


def test_the_output_of_kubectl_can_be_read() -> None:
    # kubectl does not quote the key <<, and then cannot read it either.
    assert load(YAML.replace("<<: 1", "'<<': 1").encode()) == JSON


@pytest.mark.slow
@pytest.mark.parametrize("read", [load, yaml.safe_load])
def test_every_value_is_read_back(read: Callable[[bytes], Any]) -> None:
    for value in (JSON, {text: text for text in AMBIGUOUS_TEXTS}, *AMBIGUOUS_TEXTS):
        assert read(dump(value).encode()) == value


@pytest.mark.slow
@given(st.lists(st.sampled_from(AMBIGUOUS_TEXTS) | st.text(max_size=3), max_size=4).map("".join))
def test_any_string_is_read_back(text: str) -> None:
    assert load(dump({text: [text]}).encode()) == {text: [text]}


@pytest.mark.parametrize("text", ["y", "on", "1e3", "0o7", "0b-1", "1_000", "09", "2024-1-2", "1:20"])
def test_text_that_kubernetes_would_not_read_as_a_string_is_quoted(text: str) -> None:
    assert dump([text]) == f'- "{text}"\n'


def test_plain_scalars_are_read_as_by_kubernetes() -> None:
    assert load(b"[y, Off, 1e3, 0o7, 0b-1, 1_000, 09, 2024-01-02]") == [True, False, 1e3, 7, -1, 1000, 9, "2024-01-02"]


def test_a_list_can_be_printed_item_by_item() -> None:
    assert load("".join(dump([text]) for text in AMBIGUOUS_TEXTS).encode()) == list(AMBIGUOUS_TEXTS)


def test_whole_numbers_have_no_fraction_and_shared_values_no_anchor() -> None:
    assert dump([[10.0]] * 2) == "- - 10\n- - 10\n"


def test_half_a_surrogate_pair_is_replaced_as_by_kubernetes() -> None:
    assert dump(json.loads('["a\\ud800"]')) == "- a\ufffd\n"


def test_bytes_are_binary() -> None:
    assert yaml.safe_load(dump(b"\x00\xff" * 100)) == b"\x00\xff" * 100


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
@pytest.mark.parametrize("end", ["", "\n", "\r\n"])
def test_the_last_line_of_a_block_is_ended_as_by_kubectl(encoding: str, end: str) -> None:
    assert load(f"\ufeffa: |+\n  b{end}".encode(encoding)) == {"a": "b\n"}


def test_keys_with_long_numbers_wrap_around_as_in_go() -> None:
    keys = ["9" + "0" * 90 + "1", "5" + "0" * 80 + "2", str(2**64 + 3)]
    assert list(load(dump(dict.fromkeys(keys[::-1], 0)).encode())) == keys
    assert len(dump({"1" * 500_000: 0, "2" * 500_000: 0})) < 1_000_100
