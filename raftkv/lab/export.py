"""Exports a run as one HTML file that embeds the events and the lab's JavaScript, so that it works offline."""

import base64
import re
from collections.abc import Mapping
from pathlib import Path

from raftkv.admin.console.site import Json, to_json

_RELATIVE_IMPORT = re.compile(r'from "\.\.?/([\w.]+)"')
_PAGE = """<!doctype html>
<html lang="en"><head><meta charset="utf-8"><title>raftkv lab</title>
<meta http-equiv="Content-Security-Policy" content="default-src data: 'unsafe-inline'">
<style>{style}</style>
<script type="importmap">{imports}</script>
<script type="application/json" id="run">{run}</script>
<script type="module">import "replay.js";</script>
</head><body></body></html>
"""


def standalone_page(files: Mapping[str, Path], run: Json) -> str:
    """Return the HTML that replays `run`, a result of `EventLog.batch`. `files` is the lab's `Site.files`."""
    texts = {path.name: path.read_text(encoding="utf-8") for path in files.values()}
    imports, needed = {}, ["replay.js"]
    for name in needed:
        # A data: URL has no directory, so modules import each other by the names in the import map.
        imports[name] = _data_url("text/javascript", _RELATIVE_IMPORT.sub(r'from "\1"', texts[name]))
        needed += set(_RELATIVE_IMPORT.findall(texts[name])) - set(needed)
    style = texts["base.css"].replace("icon.svg", _data_url("image/svg+xml", texts["icon.svg"])) + texts["lab.css"]
    # Escape "<", so that a "</script>" in the data cannot end the script element.
    return _PAGE.format(style=style, imports=to_json({"imports": imports}), run=to_json(run).replace("<", "\\u003c"))


def _data_url(kind: str, text: str) -> str:
    return f"data:{kind};base64,{base64.b64encode(text.encode()).decode()}"
