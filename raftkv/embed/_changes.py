"""What the launch that a process wants would change about an earlier one (raftkv/supervision/daemon.py)."""

import os
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from urllib.parse import urlsplit
lazy from decimal import Decimal

from raftkv.embed._settings import peer_urls
from raftkv.server.config.flags import FLAGS
from raftkv.supervision.run_directory import Launch

_PEER_SETTINGS = (
    "--initial-cluster",
    "--initial-advertise-peer-urls",
    "--listen-peer-urls",
    "--auto-rejoin",
    "--peer-",
)
"""Prefixes of the settings with which a member reaches the others."""
_SAFEGUARDS = ("--backup-", "--audit-log", "--auto-compaction-", "--quota-backend-bytes")
"""Prefixes of the settings that last until a process states another value."""
_RETENTION, _MODE = "--auto-compaction-retention", "--auto-compaction-mode"

type ListedUrls = Callable[[], list[str] | None]
"""Asks the member for its peer URLs in the cluster. Empty: it has no other member. None: it does not respond."""


def keep_peers(launch: Launch, recorded: Launch) -> Launch:
    """Return a launch that lists other members if the recorded one does.

    A list from before the cluster grew would otherwise close the peer port, and cut the member off.
    """
    if len(peer_urls(launch)) > 1 or len(peer_urls(recorded)) == 1:
        return launch
    kept = {name: value for name, value in recorded.settings.items() if name.startswith(_PEER_SETTINGS)}
    words = [f"{name}={value}" for name, value in kept.items() if launch.settings.get(name, value) != value]
    stated = sorted({*launch.stated, *kept.keys() & recorded.stated})
    return replace(launch, arguments=[*launch.arguments, *words], settings=launch.settings | kept, stated=stated)


def kept_safeguards(launch: Launch, earlier: Launch) -> dict[str, str]:
    """Return the settings of an earlier launch for backup, audit log, retention and quota that a later one omits."""
    ended: tuple[str, ...] = ()
    if "--backup-url" in launch.stated and launch.settings["--backup-url"] in ("", "none"):
        ended += ("--backup-",)
    # The writes to a copy would continue the archive and the audit log of its original.
    if _is_copy(launch, earlier):
        ended += ("--backup-", "--audit-log")
    # A retention means something else in the other mode.
    if _RETENTION in launch.stated or (_MODE in launch.stated and earlier.differences(launch, [_MODE])):
        ended += (_RETENTION, _MODE)
    omitted = (name for name in earlier.stated if name not in launch.stated and name in launch.settings)
    return {
        name: earlier.settings[name] for name in omitted if name.startswith(_SAFEGUARDS) and not name.startswith(ended)
    }


def _is_copy(launch: Launch, earlier: Launch) -> bool:
    """Return whether the earlier launch was for another data directory, which still has its data."""
    own, original = (
        next((word.partition("=")[2] for word in one.arguments if word.startswith("--data-dir=")), "")
        for one in (launch, earlier)
    )
    return own != original and os.path.isdir(f"{original}/member") and not os.path.samefile(own, original)


def with_settings(launch: Launch, settings: Mapping[str, str]) -> Launch:
    """Return a launch that also states these settings of another launch."""
    return replace(
        launch,
        arguments=[*launch.arguments, *as_flags(settings)],
        settings={**launch.settings, **settings},
        stated=sorted({*launch.stated, *settings}),
    )


def as_flags(settings: Mapping[str, str]) -> list[str]:
    """Return the flags for settings of a launch, which records durations as numbers of seconds."""
    # Python writes small numbers with an exponent, which a duration must not have.
    return [
        f"{name}={Decimal(value):f}s" if FLAGS[name[2:]].metavar == "DURATION" else f"{name}={value}"
        for name, value in settings.items()
    ]


def dropped(earlier: Launch, launch: Launch) -> list[str]:
    """Describe each setting that was stated for an earlier launch, and that a later one changes by omitting it."""
    omitted = [name for name in earlier.stated if name not in launch.stated]
    return earlier.differences(launch, omitted) if omitted else []


def unapplied(kept: Launch, launch: Launch) -> list[str]:
    """Describe how the peers and the installation of a launch differ from those that the member keeps."""
    # A script need not know whether the application uses TLS.
    addresses = [{name: urlsplit(url).netloc for name, url in peer_urls(one).items()} for one in (kept, launch)]
    peers = [] if addresses[0] == addresses[1] else ["--initial-cluster"]
    return kept.differences(launch, [*peers, "raftkv", "python"])


def cut_off(working: Launch, launch: Launch, listed_urls: ListedUrls) -> str:
    """Return why the other members could not reach a member after a change, and the safe steps; empty if they could."""
    old, new = _listen_urls(working), _ports(_listen_urls(launch))
    if len(peer_urls(working)) == 1 or _ports(old) <= new:
        return ""
    listed = listed_urls()
    if listed is not None and (not listed or _ports(listed) & new):
        return ""
    # A stopped member may be moving with its data, and behind NAT the listed port is another one.
    if not _ports(listed or ()) & _ports(old) and _schemes(listed or old) & _schemes(_listen_urls(launch)):
        return ""
    wanted = urlsplit(launch.settings["--initial-advertise-peer-urls"])
    host = urlsplit(old[0]).netloc.rpartition(":")[0]
    port = wanted.port if all(urlsplit(url).port != wanted.port for url in old) else "PORT"
    both = ",".join([f"{wanted.scheme}://{host}:{port}", *(url for url in old if urlsplit(url).port != port)])
    tls = " Keep `tls`, and write http:// before each address." if _schemes(old) - {wanted.scheme} == {"https"} else ""
    return (
        f"the others reach it at {','.join(listed or [working.settings['--initial-advertise-peer-urls']])}, where it "
        "would no longer listen. Move all copies to another port instead, while the old one is open. "
        "1. Deploy the new settings with another port for each copy in `peers`, with insecure_peers=True, and with "
        f'both ports in `flags`, here "--listen-peer-urls={both}".{tls} '
        "2. Call `reconcile` at one copy, with these settings. "
        "3. Deploy without insecure_peers and that flag; if it was the only one, pass flags=[]"
    )


def _listen_urls(launch: Launch) -> list[str]:
    return [url for url in launch.settings["--listen-peer-urls"].split(",") if url]


def _ports(urls: Iterable[str]) -> set[tuple[str, int | None]]:
    return {(parts.scheme, parts.port) for parts in map(urlsplit, urls)}


def _schemes(urls: Iterable[str]) -> set[str]:
    return {scheme for scheme, _ in _ports(urls)}
