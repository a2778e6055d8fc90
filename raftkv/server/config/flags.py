"""Reading the settings of a member from the command line, the environment and a configuration file.

A flag takes precedence over its environment variable (`RAFTKV_…`, then `ETCD_…`), which takes precedence over the
file. etcd ignores its variables once it has a file, so those must not contradict a file that the user has named, unless
a flag or a `RAFTKV_…` variable overrides both. One for a setting that the file omits applies, except an ETCD_DATA_DIR
or ETCD_NAME that leads away from existing data.

Every error is one line that names the setting, where it comes from, and the remedy.
"""

import contextlib
import os
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import fields, replace
from typing import Any
lazy import difflib

from raftkv.protocol.duration import parse_duration
from raftkv.protocol.literals import ControlCharacter, parse_integer, without_controls
from raftkv.server.config import etcd_flags
from raftkv.server.config import flag_types as kinds
from raftkv.server.config.flag_types import Given
from raftkv.server.config.settings import Config, ConfigError, check
from raftkv.server.config.tls_settings import check_tls
from raftkv.system.failpoints import VARIABLE
from raftkv.system.terminal import one_line
lazy from raftkv.server.config.config_file import read_files

SETTINGS = {re.sub("_(ms|seconds)$", "", one.name).replace("_", "-"): one for one in fields(Config) if one.metadata}
"""The field of `Config` for each flag, in the order of the help text."""
INTERNAL = {flag for flag, one in SETTINGS.items() if not one.metadata["help"]}
"""Flags that only `raftkv.embed` passes to its member. They have no variable, and no key in a file."""
PUBLIC = [flag for flag in SETTINGS if flag not in INTERNAL]
OPTIONS = (*PUBLIC, "config-file", "version")
"""Flags that the help text lists."""
SYSTEM_FILE = "/etc/raftkv.yaml"
"""Configuration file that is read if it exists and no other one is named. The Docker image has one."""
_HTTP_URLS = "listen-client-http-urls"
"""etcd's flag for serving HTTP apart from gRPC. Here it adds client URLs, because each of those serves both."""
_KINDS: dict[Any, kinds.FlagType] = {
    str: kinds.TEXT,
    bool: kinds.BOOLEAN,
    int: kinds.integer(),
    float: kinds.DURATION,
    tuple[str, ...]: kinds.LIST,
}
FLAGS: dict[str, kinds.FlagType] = {
    **{flag: one.metadata["kind"] or _KINDS[one.type] for flag, one in SETTINGS.items()},
    **dict.fromkeys((*etcd_flags.IGNORED, *etcd_flags.REFUSED), kinds.UNUSED),
    **dict.fromkeys((*etcd_flags.IGNORED_SWITCHES, *etcd_flags.REFUSED_SWITCHES), kinds.BOOLEAN),
    _HTTP_URLS: kinds.LISTEN_URLS,
}
"""The type of every accepted flag, including those of etcd."""
_VARIABLES = {
    prefix + name.upper().replace("-", "_"): flag
    for prefix in ("ETCD_", "RAFTKV_")
    for name, flag in (*etcd_flags.RENAMED.items(), *zip(FLAGS, FLAGS, strict=True))
    if flag not in INTERNAL
}
"""The flag of each environment variable, in ascending order of precedence."""
_FILE_VARIABLES = ("RAFTKV_CONFIG_FILE", "ETCD_CONFIG_FILE")
_MIN_PROGRESS_SECONDS = 0.1
_MISSPELT = 0.8
"""Similarity, from 0 to 1, at which a variable counts as a misspelt setting."""
_MAX_NAME_LENGTH = 100
"""Characters of an unknown name that are compared with the known ones, and shown."""


class HelpRequested(Exception):
    """The command line contains --help."""


class VersionRequested(Exception):
    """The command line contains --version."""


class UnexpectedArgument(ConfigError):
    """The command line contains a word that is neither a flag nor its value."""


def parse(argv: Sequence[str], environ: Mapping[str, str]) -> Config:
    """Read the settings from arguments (without the program's name), the environment and, if one is named, a file.

    Raises:
        ConfigError: a setting is unknown, malformed or contradicts another one.
        HelpRequested: the arguments contain --help.
        VersionRequested: the arguments contain --version.
    """
    arguments = _read_arguments(argv)
    path = _config_path(arguments.pop("config-file", Given("")), environ)
    # An empty variable counts as unset, as in etcd.
    variables = {flag: Given(environ[name], name) for name, flag in _VARIABLES.items() if environ.get(name)}
    settings, warnings = _read_files(path or SYSTEM_FILE)
    given = {**settings, **variables, **arguments}
    if path and path != os.devnull:
        _check_agreement(settings, given)
        _check_same_data(path, settings, given)
    _check_variables(environ, given)
    _check_misnamed_data(given)
    values = {}
    first_start_problems = []
    for flag, one in given.items():
        if _means_default(flag, one.text):
            continue
        try:
            values[flag] = _value(flag, one)
        except ValueError as error:
            problem = one_line(f"--{flag}: {error}")
            if flag not in etcd_flags.FIRST_START_ONLY or isinstance(error, ControlCharacter):
                raise _refusal(problem, one) from error
            first_start_problems.append(problem)
    sources = {flag: one.source for flag, one in given.items() if one.source}
    try:
        config = replace(_build(values), sources=sources, first_start_problems=tuple(first_start_problems))
        config = replace(config, corrections=(*warnings, *config.corrections))
        check(config)
        check_tls(config)
    except ConfigError as error:
        raise ConfigError(with_sources(str(error), sources)) from error
    return config


def named_flags(argv: Sequence[str]) -> list[str]:
    """Return the flags that valid arguments set, by their names in `FLAGS`."""
    return list(_read_arguments(argv))


def _of_etcd(given: Mapping[str, Given]) -> dict[str, Given]:
    return {flag: one for flag, one in given.items() if one.source.startswith("ETCD_")}


def _check_agreement(settings: Mapping[str, Given], given: Mapping[str, Given]) -> None:
    """Refuse variables of etcd that would replace the `settings` of a file with other values."""
    conflicts = {
        one.source: f"{_shown(flag, one.text)}, but {settings[flag].source} has {_shown(flag, settings[flag].text)}"
        for flag, one in _of_etcd(given).items()
        if flag in settings and _meaning(flag, one) != _meaning(flag, settings[flag])
    }
    if conflicts:
        raise _contradiction(conflicts)


def _check_same_data(path: str, settings: Mapping[str, Given], given: Mapping[str, Given]) -> None:
    """Refuse variables of etcd that lead away from the data that etcd, or the file alone, has in the default place."""
    etcds = _of_etcd(given)
    others = {flag: one for flag, one in given.items() if flag not in etcds}
    used, default = _data_dir(given), _data_dir({**settings, **others})
    if os.path.isdir(f"{default}/member") and os.path.realpath(used) != os.path.realpath(default):
        text, variable, _ = etcds.get("data-dir") or etcds["name"]
        raise _contradiction({variable: f"{text!r}, but --config-file {path} alone selects the data in {default!r}"})


def _check_misnamed_data(given: Mapping[str, Given]) -> None:
    """Name the data in a directory with a control character. Correcting only the setting would start empty."""
    try:
        without_controls(path := _data_dir(given))
    except ControlCharacter as error:
        if os.path.isdir(f"{path}/member"):
            flag = "data-dir" if "data-dir" in given else "name"
            problem = f"--{flag}: {error}. First rename the directory {path!r}, which has this member's data"
            raise _refusal(problem, given[flag]) from error


def _data_dir(given: Mapping[str, Given]) -> str:
    name = given["name"].text if "name" in given else Config().name
    return given["data-dir"].text if "data-dir" in given else _default_data_dir(name)


def _contradiction(conflicts: Mapping[str, str]) -> ConfigError:
    found = "; ".join(f"{variable} is {values}" for variable, values in conflicts.items())
    renamed = ", ".join(variable.replace("ETCD_", "RAFTKV_", 1) for variable in conflicts)
    return ConfigError(f"{found}: unset {', '.join(conflicts)} to follow the file, or set {renamed} to override it")


def _meaning(flag: str, given: Given) -> object:
    """Return a value that is equal for all spellings of a setting."""
    if _means_default(flag, given.text):
        return getattr(Config(), SETTINGS[flag].name) if flag in SETTINGS else None
    try:
        value = FLAGS[flag].read(given)
    except ValueError:
        return given.text
    if FLAGS[flag] in (kinds.FILE, kinds.DIRECTORY):
        return os.path.realpath(value)
    return frozenset(value) if isinstance(value, tuple) else value


def _shown(flag: str, text: str) -> str:
    return "***" if "password" in flag else repr(re.sub("(?<=://).*@", "***@", text))


def _check_variables(environ: Mapping[str, str], given: Mapping[str, Given]) -> None:
    for name, (flag, remedy) in etcd_flags.REFUSED_VARIABLES.items():
        if environ.get(name) and flag not in given:
            raise ConfigError(f"{name} is set, but raftkv would not restrict access because of it: {remedy}")
    for name in environ:
        if name.startswith(("\N{BOM}ETCD_", "\N{BOM}RAFTKV_")):
            raise ConfigError(
                f"the name of the variable {one_line(name[1:])} begins with a BOM: save the file that it comes from as "
                "UTF-8 without a BOM"
            )
    # Without the intended setting, the member could lack its data, its backup or its access rules. Names that resemble
    # etcd's are only logged, because its images and clients have many of their own.
    for name, close in _unknown_variables(environ):
        if close.startswith("RAFTKV_") and environ[name]:
            raise ConfigError(f"{_suggest('environment variable', name, close)} Rename it, or unset it")


def with_sources(problem: str, sources: Mapping[str, str]) -> str:
    """Add the variable, or the file and line, of each flag that an error message names."""
    flags = dict.fromkeys(re.findall("--([a-z-]+)", problem))
    found = "; ".join(f"--{flag} is from {sources[flag]}" for flag in flags if flag in sources)
    return f"{problem} ({found})" if found else problem


def _value(flag: str, given: Given) -> Any:
    """Parse a setting.

    Raises:
        ValueError: the setting is malformed, or raftkv can neither honour nor ignore it.
    """
    value = FLAGS[flag].read(given)
    if flag in etcd_flags.REFUSED:
        accepted, reason = etcd_flags.REFUSED[flag]
        if str(value).lower() not in accepted:
            raise ValueError(f"{given.text} cannot be honoured: {reason}")
    return value


def _means_default(flag: str, text: str) -> bool:
    if flag in etcd_flags.DEFAULT_IF_ZERO:
        with contextlib.suppress(ValueError):
            return not (parse_duration if text.endswith(("s", "m", "h")) else parse_integer)(text[: kinds.MAX_LENGTH])
    return not text and flag in etcd_flags.DEFAULT_IF_EMPTY


def environment_warnings(environ: Mapping[str, str]) -> list[str]:
    """Return a line for each variable that looks like a setting but is not one."""
    return [f"{_suggest('environment variable', *one)} (ignored)" for one in _unknown_variables(environ)]


def _unknown_variables(environ: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """Yield each variable that looks like a setting but is not one, with the one that it resembles, or else ""."""
    known = {*_VARIABLES, *_FILE_VARIABLES, VARIABLE, "RAFTKV_PURE"}
    # Kubernetes sets such variables in every container for services named raftkv or etcd. ETCD_ENDPOINTS
    # is for clients.
    foreign = re.compile(r"(RAFTKV|ETCD)_(\w+_)?(SERVICE_|PORT(_|$))|ETCD_(UNSUPPORTED_ARCH|VERIFY|ENDPOINTS)$")
    for name in sorted(environ):
        if name.startswith(("RAFTKV_", "ETCD_")) and name not in known and not foreign.match(name):
            # Compare without the prefix, which would make all names look alike. Clients use it for their settings too.
            prefix, _, rest = name.partition("_")
            close = _closest(rest, [one.partition("_")[2] for one in known if one.startswith(prefix)], _MISSPELT)
            yield name, close and f"{prefix}_{close}"


def _read_arguments(argv: Sequence[str]) -> dict[str, Given]:
    """Return the flags on the command line.

    As in Go programs, one dash is enough, a boolean flag without a value is true, and `--` ends the flags.
    """
    given = {}
    words = list(argv)
    while words:
        word = words.pop(0)
        name, equals, text = word.lstrip("-").partition("=")
        flag = etcd_flags.RENAMED.get(name, name)
        if word == "--" and not words:
            break
        if word == "--" or not word.startswith("-"):
            extra = one_line(words[0] if word == "--" else word)
            raise UnexpectedArgument(f"got unexpected extra argument ({extra}): settings are flags")
        if flag in ("help", "h"):
            raise HelpRequested
        if flag == "version":
            raise VersionRequested
        if flag != "config-file" and flag not in FLAGS:
            raise ConfigError(_unknown("flag", f"--{name}", [f"--{one}" for one in OPTIONS]))
        if not equals:
            if FLAGS.get(flag) is kinds.BOOLEAN and (not words or words[0].startswith("-")):
                text = "true"
            elif words:
                text = words.pop(0)
            else:
                raise ConfigError(f"option '--{name}' requires an argument")
        given[flag] = Given(text)
    return given


def _config_path(argument: Given, environ: Mapping[str, str]) -> str:
    """Return the configuration file that the user has named; empty: none."""
    named = (argument, *(Given(environ.get(name, ""), name) for name in _FILE_VARIABLES))
    given = next((one for one in named if one.text), argument)
    try:
        return str(kinds.FILE.read(given))
    except ValueError as error:
        raise _refusal(f"--config-file: {error}", given) from error


def _read_files(path: str) -> tuple[dict[str, Given], list[str]]:
    # Supervisors pass the null device to hide the default file. Their members start faster without the parser.
    if path == os.devnull or (path == SYSTEM_FILE and not os.path.exists(path)):
        return {}, []
    return read_files(path, _type_of_key)


def _type_of_key(key: str) -> kinds.FlagType:
    if key not in FLAGS or key in INTERNAL:
        raise ValueError(_unknown("key", key, PUBLIC))
    return FLAGS[key]


def _refusal(problem: str, given: Given) -> ConfigError:
    return ConfigError(f"{problem} (from {given.source})" if given.source else problem)


def _build(given: dict[str, Any]) -> Config:
    """Fill in the defaults that depend on other settings.

    Raises:
        ConfigError: a required setting is missing.
    """
    ignored = tuple(
        f"--{flag}"
        for flag in sorted({*etcd_flags.IGNORED_SWITCHES, *etcd_flags.IGNORED} & given.keys())
        if given[flag] != ""
    )
    if "listen-client-urls" in given and "advertise-client-urls" not in given:
        raise ConfigError(
            "--advertise-client-urls is required when --listen-client-urls is set explicitly: "
            "set it to the URLs at which clients reach this member"
        )
    defaults = Config()
    if _HTTP_URLS in given:
        urls = given.get("listen-client-urls", defaults.listen_client_urls) + given[_HTTP_URLS]
        given["listen-client-urls"] = tuple(dict.fromkeys(urls))
    name = given.setdefault("name", defaults.name)
    given.setdefault("data-dir", _default_data_dir(name))
    advertised = given.setdefault("initial-advertise-peer-urls", defaults.initial_advertise_peer_urls)
    given.setdefault("initial-cluster", ((name, advertised),))
    gates = dict(given.get("feature-gates", ()))
    if "InitialCorruptCheck" in gates:
        given.setdefault("initial-corrupt-check", gates["InitialCorruptCheck"])
    corrections = []
    if given.get("watch-progress-notify-interval", _MIN_PROGRESS_SECONDS) < _MIN_PROGRESS_SECONDS:
        given["watch-progress-notify-interval"] = _MIN_PROGRESS_SECONDS
        corrections.append("--watch-progress-notify-interval is too short; using 100ms")
    if not 4 <= given.get("bcrypt-cost", defaults.bcrypt_cost) <= 31:
        corrections.append(
            f"--bcrypt-cost {given.pop('bcrypt-cost')} is not from 4 to 31; using {defaults.bcrypt_cost}"
        )
    settings = {SETTINGS[flag].name: value for flag, value in given.items() if flag in SETTINGS}
    return Config(**settings, ignored_flags=ignored, corrections=tuple(corrections))


def _default_data_dir(name: str) -> str:
    # With data in etcd's default directory, the member must offer to import it instead of starting empty.
    only_etcd = os.path.isdir(f"{name}.etcd/member") and not os.path.exists(f"{name}.raftkv")
    return f"{name}.etcd" if only_etcd else f"{name}.raftkv"


def _unknown(what: str, name: str, known: Sequence[str]) -> str:
    return _suggest(what, name[:_MAX_NAME_LENGTH], _closest(name[:_MAX_NAME_LENGTH], known))


def _closest(name: str, known: Sequence[str], similarity: float = 0.6) -> str:
    """Return the known name that is most similar, or an empty string if none is similar enough."""
    return next(iter(difflib.get_close_matches(name, known, n=1, cutoff=similarity)), "")


def _suggest(what: str, name: str, close: str) -> str:
    hint = f"did you mean {close}?" if close else "see `raftkv --help`"
    return f"unknown {what} {one_line(name)}: {hint}"
