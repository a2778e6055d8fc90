"""The global flags, and the client and the printer that they configure.

The client, the printers and DNS are imported on first use. Importing them here would make `raftctl --help` and shell
completion several times slower.
"""

import contextlib
import os
import sys
from collections.abc import Callable, Iterator, Mapping
from functools import cached_property, partial
from pathlib import Path
from typing import Any, NamedTuple

import click

from raftctl import golang
from raftctl.failure import BAD_ARGUMENTS, BAD_CONNECTION, BAD_FEATURE, Failure
from raftkv.protocol.duration import parse_duration
from raftkv.protocol.literals import without_controls
lazy from raftctl.discovery import discover
lazy from raftctl.kubernetes.encryption import Keyring, read_keyring
lazy from raftctl.passwords import ask_password
lazy from raftctl.printers import Printer
lazy from raftctl.printers.formats import make_printer
lazy from raftctl.printers.view import View
lazy from raftkv.client import AsyncClient, Client, ClientTls
lazy from raftkv.client.internal import (
    FIXTURE_VARIABLE,
    Connections,
    check_same_cluster,
    configure,
    have_credentials,
    naming_variables,
    read_credentials,
    split_endpoints,
)
lazy from raftkv.system import quoting
lazy from raftkv.system.text import TooLong

FORMATS = ("decoded", "fields", "json", "manifest", "protobuf", "simple", "table", "yaml")
MESSAGE_FORMATS = ("fields", "json", "protobuf", "simple")
"""The formats of most responses."""
OBJECT_FORMATS = ("decoded", "yaml")
"""The formats that decode Kubernetes objects."""
TABLE_FORMATS = ("fields", "json", "simple", "table")
"""The formats of lists that are not a single message."""
INPUT_BYTES = 128 << 20
"""Maximum size of a value, a transaction or a line that is read, unless --max-request-bytes is larger."""


class Setting:
    """A global flag, whose value is a boolean if it has no metavar.

    It is also read from RAFTCTL_… and, with lower priority, from ETCDCTL_… in the environment. Flags without a help
    text have no effect, and exist for compatibility with etcdctl.
    """

    # Creating a NamedTuple or a dataclass would slow down every start.
    def __init__(self, default: str, metavar: str, help: str, short: str = "") -> None:
        """Describe a flag.

        Args:
            default: its text if it is not set.
            short: the letter of its short form, if it has one.
        """
        self.default, self.metavar, self.help, self.short = default, metavar, help, short


SETTINGS = {
    "endpoints": Setting("127.0.0.1:2379", "HOST:PORT", "Endpoints, separated by commas or given repeatedly."),
    "command-timeout": Setting("5s", "DURATION", "Time limit for a request, including the wait for a server."),
    "dial-timeout": Setting("0", "DURATION", "With --user, a shorter limit for that wait; 0: none."),
    "write-out": Setting("simple", "FORMAT", f"Output format: {', '.join(FORMATS)}.", "w"),
    "hex": Setting("false", "", "Print keys and values as \\x escapes, and IDs as hexadecimal numbers."),
    "show-managed-fields": Setting("false", "", "Show managedFields of Kubernetes objects in diffs and terminals."),
    "encryption-config": Setting("", "FILE", "The API server's encryption configuration, to read and write Secrets."),
    "debug": Setting("false", "", "Print the settings, and the traceback of an error."),
    "user": Setting("", "NAME[:PASSWORD]", "User name; prompts for a password that is not given."),
    "password": Setting("", "TEXT", "Password. --user is then only the name."),
    "auth-jwt-token": Setting("", "TOKEN", "JSON Web Token to send instead of logging in."),
    "credentials": Setting("", "DIR", "Folder from `raftctl cluster`; sets --endpoints, --cacert, --cert and --key."),
    "cacert": Setting("", "FILE", "CA bundle (PEM) used to verify https:// endpoints."),
    "cert": Setting("", "FILE", "Client certificate (PEM); requires --key."),
    "key": Setting("", "FILE", "Private key (PEM, not encrypted) of --cert."),
    "insecure-transport": Setting("true", "", "Use http:// for endpoints without a scheme; false: https://."),
    "insecure-skip-tls-verify": Setting("false", "", "Do not verify server certificates; only for tests."),
    "tls-server-name": Setting("", "NAME", "Name expected in server certificates, if not the host."),
    "discovery-srv": Setting("", "DOMAIN", "Domain whose SRV records list the endpoints.", "d"),
    "discovery-srv-name": Setting("", "NAME", "Suffix of the service in the SRV records."),
    "insecure-discovery": Setting("true", "", "Also use http:// endpoints from SRV records."),
    "keepalive-time": Setting("2s", "DURATION", ""),
    "keepalive-timeout": Setting("6s", "DURATION", ""),
    "max-recv-bytes": Setting("0", "N", ""),
    "max-request-bytes": Setting("0", "N", "Raise the limit of 128 MiB on the input of put, txn, watch and import."),
}

_FOLDER = ("endpoints", "cacert", "cert", "key")
"""The settings that --credentials stands for."""
_ROUTE = ("endpoints", "discovery-srv", "discovery-srv-name", "insecure-discovery", "tls-server-name")
_TRUST = ("credentials", "cacert", "cert", "key", "insecure-transport", "insecure-skip-tls-verify")
_LOGIN = ("user", "password", "auth-jwt-token")
_CLUSTER = (*_ROUTE, *_TRUST, *_LOGIN)
"""The settings that belong to one cluster."""
_ONE_LINE = {"DATA_DIR", "DIR", "DOMAIN", "FILE", "FOLDER", "HOST", "NAME", "PATH", "TOKEN", "URL", "URL,…", "URLS"}
_ONE_LINE |= {"NAME=URL,…", "NAME[:PASSWORD]", "URL_OR_FILE", "[HOST:]PORT"}
"""Metavars of names, paths, tokens and URLs. Keys, values and passwords may have any bytes."""


def check_text(source: str, metavar: str | None, text: str) -> None:
    """Check the value of the flag, variable or argument `source`.

    Raises:
        Failure: it is a name, path, token or URL, and has a control character.
    """
    if metavar in _ONE_LINE:
        try:
            without_controls(text.partition(":")[0] if metavar == "NAME[:PASSWORD]" else text)
        except ValueError as error:
            raise Failure(f"{source}: {error}", BAD_ARGUMENTS) from error


class _Found(NamedTuple):
    """The text of a setting, and the flag or variable that it comes from."""

    text: str
    source: str

    @property
    def is_variable(self) -> bool:
        return not self.source.startswith("--")


class Session:
    """The global flags of one run. A flag overrides its environment variables, which override the default."""

    def __init__(self, given: Mapping[str, str] | None = None, *, prefix: str = "") -> None:
        """Start with the flag values in `given`. The flags of a second cluster have a `prefix`, such as "dest-"."""
        self._given = dict(given or {})
        self._prefix = prefix
        self._is_confined = False

    def other(self, prefix: str, given: Mapping[str, str]) -> Session:
        """Return a session for a second cluster, whose flags begin with `prefix`.

        It inherits the timeouts but ignores the environment, so that the second cluster does not receive the password
        or certificate of the first.
        """
        timeouts = {name: self._find(name).text for name in ("command-timeout", "dial-timeout")}
        return Session(timeouts | dict(given), prefix=prefix)

    def give(self, name: str, value: str) -> None:
        """Store a flag's value. Only --endpoints accumulates."""
        self._given[name] = f"{self._given[name]},{value}" if name == "endpoints" and name in self._given else value

    def confine(self, folder: Path) -> None:
        """Take all certificates from a folder, and ignore the variables that belong to a cluster. Call it first."""
        self._given = {name: text for name, text in self._given.items() if name not in _TRUST}
        self._given["credentials"] = str(folder)
        self._is_confined = True

    @property
    def overrides_environment(self) -> bool:
        """Whether flags name the cluster, although variables do too. A command without those flags follows them."""
        names = ("endpoints", "credentials", "discovery-srv")
        return any(map(self.is_given, names)) and any(Session()._find_own(name).is_variable for name in names)

    def command(self, line: str) -> str:
        """Return a suggested `raftctl …` with the flags that it needs to reach this cluster, apart from a login."""
        words = line.split()
        names = (*_TRUST, *(("tls-server-name",) if "--endpoints" in words else _ROUTE))
        flags = quoting.command(*(f"--{name}={self._given[name]}" for name in names if name in self._given))
        return line.replace("raftctl", f"raftctl {flags}", 1) if flags and words[0] == "raftctl" else line

    def cluster_flags(self) -> list[str]:
        """Return the flags with which a later command reaches this cluster as this user, without any secret.

        Unlike `command`, this also replaces variables and relative paths, which may have changed by then.
        """
        flags = {} if self["discovery-srv"] or self.is_set("endpoints") else {"endpoints": self["endpoints"]}
        for name in (*_ROUTE, *_TRUST, "encryption-config", "command-timeout"):
            text, source = self._find(name)
            # What a folder stands for is left to --credentials.
            if text and self.is_set(name) and source == self._find_own(name).source:
                flags[name] = os.path.abspath(text) if SETTINGS[name].metavar in ("FILE", "DIR") else text
        # The flag would hide the password of a variable that has both.
        if self.user and not (":" in self["user"] and self._find("user").is_variable):
            flags["user"] = self.user.partition(":")[0]
        return [f"--{name}={text}" for name, text in flags.items()]

    def _find(self, name: str) -> _Found:
        """Return the text of a setting, and the flag or variable that it comes from."""
        found = self._find_own(name)
        in_folder = name in _FOLDER and name not in self._given and self.is_set("credentials") and self._folder[name]
        # A folder overrides variables only if a flag names it.
        if in_folder and ("credentials" in self._given or not found.is_variable):
            return _Found(self._folder[name], self._find_own("credentials").source)
        if name == "discovery-srv" and found.is_variable and self._endpoints_override(found.source):
            return _Found("", "--discovery-srv")
        return found

    def _endpoints_override(self, variable: str) -> bool:
        """Return whether the endpoints come from a source with precedence over a variable."""
        if "endpoints" in self._given or ("credentials" in self._given and self._folder["endpoints"]):
            return True
        return variable.startswith("ETCDCTL_") and self._find_own("endpoints").source.startswith("RAFTCTL_")

    @cached_property
    def _folder(self) -> dict[str, str]:
        """The settings that --credentials stands for.

        Raises:
            Failure: the folder cannot be used, or variables of another cluster would take effect beside it.
        """
        folder, source = self._find_own("credentials")
        try:
            endpoints, tls = read_credentials(folder)
        except (OSError, ValueError) as error:
            raise Failure(f"{source}: {error}", BAD_ARGUMENTS) from error
        in_effect = ("credentials", *_LOGIN, *(() if endpoints else ("endpoints",)))
        if not self._is_confined and (members := os.environ.get(FIXTURE_VARIABLE)):
            endpoints = members
        elif any(self._find_own(name).is_variable for name in in_effect):
            self._check_same_cluster(naming_variables([name.upper() for name in self._given]))
        return {"endpoints": endpoints, "cacert": str(tls.ca), "cert": str(tls.certificate), "key": str(tls.key)}

    def _check_same_cluster(self, variables: Mapping[str, str]) -> None:
        try:
            check_same_cluster(*self._find_own("credentials"), variables)
        except (OSError, ValueError) as error:
            raise Failure(str(error), BAD_ARGUMENTS) from error

    def _find_own(self, name: str) -> _Found:
        """Like `_find`, but ignore --credentials."""
        variable = name.upper().replace("-", "_")
        if name not in self._given and not self._prefix and not (self._is_confined and name in _CLUSTER):
            for source in (f"RAFTCTL_{variable}", f"ETCDCTL_{variable}"):
                if text := os.environ.get(source):
                    check_text(source, SETTINGS[name].metavar, text)
                    return _Found(text, source)
        return _Found(self._given.get(name, SETTINGS[name].default), f"--{self._prefix}{name}")

    def is_given(self, name: str) -> bool:
        """Return whether a setting comes from its flag."""
        return name in self._given

    def is_set(self, name: str) -> bool:
        """Return whether a setting comes from a flag or a variable, and not from its default."""
        return name in self._given or self._find(name).source != f"--{self._prefix}{name}"

    def __getitem__(self, name: str) -> Any:
        """Return the value of a setting: text, a boolean, a number, or a duration in seconds.

        Raises:
            Failure: the value is invalid.
        """
        text, source = self._find(name)
        parsers: dict[str, Callable[[str], object]] = {
            "": golang.parse_bool,
            "DURATION": partial(parse_duration, signed=True),
            "N": partial(golang.parse_int, base=0),
        }
        parse = parsers.get(SETTINGS[name].metavar, str)
        try:
            return parse(text)
        except ValueError as error:
            raise Failure(f"{source}: {error}") from error

    @property
    def input_bytes(self) -> int:
        """Maximum size of a value, a transaction or a line that is read."""
        return max(INPUT_BYTES, int(self["max-request-bytes"]))

    def too_long(self, source: str, status: int) -> Failure:
        """Return the error for an input of more than `input_bytes`."""
        return Failure(f"{TooLong(source, self.input_bytes)}, or raise --max-request-bytes", status)

    @cached_property
    def endpoints(self) -> list[str]:
        """The endpoints as the user wrote them, or those in the SRV records of --discovery-srv.

        Raises:
            Failure: one contains credentials, or variables name another cluster than --credentials.
        """
        domain = self._find("discovery-srv")
        if not domain.text:
            return self._written_endpoints
        found = discover(
            domain.text,
            self["discovery-srv-name"],
            secure=not self["insecure-discovery"],
            seconds=self["dial-timeout"] if self["dial-timeout"] > 0 else self["command-timeout"],
        )
        if domain.is_variable and self.is_set("credentials"):
            self._check_same_cluster({domain.source: ",".join(found)})
        return found

    @cached_property
    def _written_endpoints(self) -> list[str]:
        """The value of --endpoints, which is safe to print once this has checked it."""
        text, source = self._find("endpoints")
        source = "DESTINATION" if self._prefix else source
        try:
            written = split_endpoints(text)
        except ValueError as error:
            raise Failure(f"{source}: {error}", BAD_ARGUMENTS) from error
        if have_credentials(written):
            remedy = f"remove them, and use --{self._prefix}user"
            raise Failure(f"{source} contains credentials (USER:PASSWORD@): {remedy}", BAD_ARGUMENTS)
        return written

    def client(self, endpoints: list[str] | None = None) -> Client:
        """Create a client. It connects on first use.

        Raises:
            Failure: the settings are invalid.
        """
        return self._make(Client, endpoints)

    @contextlib.contextmanager
    def connections(self) -> Iterator[Connections]:
        """Open only the part of a client that sends raw calls. That spares a short command the import of the rest.

        Raises:
            Failure: the settings are invalid.
        """
        settings = self._make(partial(configure, follow_members=False), None)
        with contextlib.closing(Connections(settings)) as connections:
            yield connections

    def async_client(self, endpoints: list[str] | None = None) -> AsyncClient:
        """Create a client for asyncio.

        Raises:
            Failure: the settings are invalid.
        """
        return self._make(AsyncClient, endpoints)

    def _make[C](self, kind: Callable[..., C], endpoints: list[str] | None) -> C:
        # Refuse invalid settings, even if the command prints the same in all formats, or has its own endpoints.
        _ = self.form, self["hex"], self._written_endpoints
        if self["debug"]:
            for name in sorted(SETTINGS):
                value, _ = self._find(name)
                secret = value and name in ("auth-jwt-token", "password", "user")
                print(f"RAFTCTL_{name.upper().replace('-', '_')}={'***' if secret else value}", file=sys.stderr)
        tls = self.tls()
        endpoints = self.endpoints if endpoints is None else endpoints
        if not endpoints:
            raise Failure("--endpoints is empty: give at least one host:port", BAD_CONNECTION)
        if (timeout := self["command-timeout"]) <= 0:
            text, source = self._find("command-timeout")
            raise Failure(f"{source}: {text} leaves no time for a request: give a positive duration, such as 30s")
        user, password = self._login
        try:
            return kind(
                endpoints,
                timeout=timeout,
                dial_timeout=self.login_seconds,
                user=user,
                password=password,
                token=self["auth-jwt-token"],
                tls=tls,
            )
        except (OSError, ValueError) as error:
            raise Failure(str(error), BAD_ARGUMENTS) from error

    @property
    def logs_in(self) -> bool:
        """Whether requests are made as a user with a password."""
        return bool(self.user)

    @property
    def password_has_marks(self) -> bool:
        """Whether the password has the BOM or the final CR that a shell keeps from a file of Windows."""
        _, password = self._login
        return password.startswith("\ufeff") or password.endswith("\r")

    @property
    def user(self) -> str:
        """The user that logs in with a password; empty if none does."""
        user, _ = self._login
        return user

    @property
    def login_seconds(self) -> float | None:
        """--dial-timeout, if it applies. As in etcdctl, it limits only the wait of a command that logs in."""
        seconds: float = self["dial-timeout"]
        return seconds if seconds > 0 and self.logs_in else None

    @cached_property
    def _login(self) -> tuple[str, str]:
        """User and password; both are empty for requests without authentication."""
        if self["auth-jwt-token"] or not self["user"]:
            return "", ""
        user, password = self["user"], self["password"]
        if not password:
            user, given, password = user.partition(":")
            if not given:
                password = ask_password("Password: ")
        return (user, password) if user and password else ("", "")

    def _file(self, name: str) -> Path | None:
        text, source = self._find(name)
        if not text and name in self._given:
            raise Failure(f"{source} needs the path of a file", BAD_ARGUMENTS)
        if not text:
            return None
        if not os.access(text, os.R_OK):
            raise Failure(f"{source}: cannot read {text}", BAD_ARGUMENTS)
        return Path(text)

    def tls(self) -> ClientTls | None:
        """Return the TLS settings. None: use TLS only for https:// endpoints, with the system's CAs.

        Raises:
            Failure: a file cannot be read, or only one of certificate and key is given.
        """
        cert, key, ca = map(self._file, ("cert", "key", "cacert"))
        if (cert is None) != (key is None):
            raise Failure(f"--{self._prefix}cert and --{self._prefix}key must be used together", BAD_ARGUMENTS)
        tls = ClientTls(
            ca=ca,
            certificate=cert,
            key=key,
            server_name=self["tls-server-name"] or (self["discovery-srv"] if not self["insecure-discovery"] else ""),
            verify=not self["insecure-skip-tls-verify"],
        )
        return None if tls == ClientTls() and self["insecure-transport"] else tls

    @cached_property
    def form(self) -> str:
        """The output format.

        Raises:
            Failure: --write-out is not one of `FORMATS`.
        """
        form: str = self["write-out"]
        if form not in FORMATS:
            raise Failure(f"--write-out {form}: expected one of {', '.join(FORMATS)}", BAD_FEATURE)
        return form

    def printer(self, *formats: str, value_only: bool = False) -> Printer:
        """Return the printer for --write-out. Without that flag, a terminal gets a readable form of `simple`.

        `formats` are those that the command supports, by default `MESSAGE_FORMATS`. Call this before changing the
        cluster, so that a command with an unsupported format has no effect.

        Raises:
            Failure: the format is unknown, or the command does not support it.
        """
        if self.form not in (formats or MESSAGE_FORMATS):
            usual = " or ".join(one for one in ("simple", "json") if one in (formats or MESSAGE_FORMATS))
            raise Failure(f"--write-out {self.form} is not supported by this command: use {usual}", BAD_FEATURE)
        hexadecimal = self["hex"]
        readable = sys.stdout.isatty() and not hexadecimal and not self.is_set("write-out")
        form = "terminal" if readable else self.form
        viewing = {"view": self.view} if form in (*OBJECT_FORMATS, "manifest", "terminal") else {}
        return make_printer(form, hexadecimal=hexadecimal, value_only=value_only, **viewing)

    @cached_property
    def view(self) -> View:
        """How values are shown to people, with the keys of --encryption-config.

        Raises:
            Failure: that file cannot be read, or is invalid.
        """
        path = self._file("encryption-config")
        return View(Keyring() if path is None else read_keyring(path), self["show-managed-fields"])


def session() -> Session:
    """Return the session of the running command."""
    return click.get_current_context().find_root().ensure_object(Session)
