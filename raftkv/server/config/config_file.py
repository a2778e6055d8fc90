"""Turns a configuration file, and the local file beside it, into the text of each setting.

A member without a file does not import this module, and so starts faster.
"""

import os
from collections.abc import Callable, Iterator

from raftkv.server.config import etcd_flags, generated
from raftkv.server.config.flag_types import FlagType, Given
from raftkv.server.config.settings import ConfigError
from raftkv.system import yaml_reader
from raftkv.system.text import InputError
from raftkv.system.yaml_reader import Node

MAX_BYTES = 2 << 20
"""Maximum size of a file. At the reader's own limit, refusing one long value could take over 200 MiB."""

type TypeOfKey = Callable[[str], FlagType]
"""Returns the type of a flag, or raises ValueError if a file cannot have such a key."""


def read_files(path: str, type_of: TypeOfKey) -> tuple[dict[str, Given], list[str]]:
    """Return the settings in a configuration file and in its local file, if there is one, and any warnings.

    Raises:
        ConfigError: a file cannot be read, or is not a mapping of settings.
    """
    settings, data = _read_file(path, type_of)
    if os.path.lexists(local := generated.local_file(path)):
        overrides, _ = _read_file(local, type_of)
        settings |= overrides
    lost = f"{generated.edit_warning(path)}, or the next copy of the folder erases them"
    is_edited = generated.is_edited(data.decode("utf-8-sig", "replace").replace("\r\n", "\n"))
    return settings, [lost] if is_edited else []


def _read_file(path: str, type_of: TypeOfKey) -> tuple[dict[str, Given], bytes]:
    """Return the settings in a YAML file whose keys are names of flags, and its bytes."""
    file = f"--config-file {path}"
    try:
        data = yaml_reader.read_file(path, file, MAX_BYTES)
        root = yaml_reader.parse(data, file)
    except OSError as error:
        raise ConfigError(f"cannot read {file}: {(error.strerror or str(error)).lower()}") from error
    except InputError as error:
        raise ConfigError(str(error)) from error
    settings: dict[str, Given] = {}
    for flag, node in () if root.value is None else _entries(file, root):
        source = f"{file}, line {node.line}" if node.line else file
        try:
            given = _given(flag, type_of(flag), node, source)
        except ValueError as error:
            raise ConfigError(f"{source}: {error}") from error
        if (earlier := settings.setdefault(flag, given)).text != given.text:
            raise ConfigError(f"{source}: another key already sets {flag} ({earlier.source}): remove one of them")
    for flag, given in settings.items():
        # TLS files move with the configuration file. Other paths are relative to the working directory, as in etcd.
        beside = os.path.join(os.path.dirname(path), given.text)
        if flag.endswith("-file") and os.path.isfile(beside):
            settings[flag] = given._replace(text=beside)
    return settings, data


def _entries(file: str, mapping: Node, section: str = "") -> Iterator[tuple[str, Node]]:
    """Yield the flag and the value of each key that is not empty. etcd's files have the TLS settings in sections."""
    if not isinstance(mapping.value, dict):
        what = f"{section} in {file}" if section else file
        raise ConfigError(f"{what} must be a mapping of settings, such as `name: n1`")
    for written, node in mapping.value.items():
        # etcd reads its file with Go's encoding/json, which ignores the case of keys.
        key = written.lower()
        if node.value in (None, "", [], {}):
            continue
        if key in etcd_flags.SECTIONS and not section:
            yield from _entries(file, node, key)
            continue
        if section:
            key = etcd_flags.SECTION_KEYS.get(section, {}).get(key, etcd_flags.SECTIONS[section] + key)
        yield etcd_flags.RENAMED.get(key, key), node


def _given(flag: str, kind: FlagType, node: Node, source: str) -> Given:
    """Return a value as its flag would spell it. A name or path stays as written, even if it looks like a number."""
    parts = node.value if isinstance(node.value, list) else [node]
    if any(isinstance(part.value, list | dict) for part in parts):
        raise ValueError(f"{flag} must be a string, a number or a list of strings")
    if len(parts) > 1 and not kind.takes_list:
        raise ValueError(f"{flag} takes one value, not a list")
    items = tuple(_text(flag, kind, part) for part in parts if part.value is not None)
    return Given(",".join(items), source, items if isinstance(node.value, list) else ())


def _text(flag: str, kind: FlagType, scalar: Node) -> str:
    number = scalar.value
    # Tools that pass a file through JSON write large whole numbers with an exponent.
    is_whole = type(number) is int or (type(number) is float and number.is_integer())
    try:
        return kind.spell_number(int(number)) if is_whole and kind.spell_number else scalar.text
    except ValueError as error:
        raise ValueError(f"{flag}: {error}") from error
