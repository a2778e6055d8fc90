"""uWSGI for this version of Python.

The usual program links to libpython, which conda-forge's Python lacks. The package pyuwsgi is the same server as an
extension module, so a script starts it with the interpreter that the usual program would embed.
"""

import shlex
import sys
from pathlib import Path

from tests.support.paths import ROOT
from tests.support.programs.foreign import cached
from tests.support.programs.installation import UV, run

_SCRIPT = f"""#!/bin/sh
python={shlex.quote(sys.executable)} previous=
for word; do
  case $previous in -H | --home) [ ! -e "$word/pyvenv.cfg" ] || python=$word/bin/python ;; esac
  previous=$word
done
start='import sys; sys.path.append(sys.argv.pop(1)); import pyuwsgi; pyuwsgi.run()'
exec "$python" -c "$start" "${{0%/*}}" --binary-path "$python" --py-sys-executable "$0" "$@"
"""


def uwsgi() -> str:
    """Return the program, which is installed once per machine. As in the usual one, `sys.executable` is not Python."""
    lock = ROOT / "requirements/programs/uwsgi.lock"

    def install(site: Path) -> None:
        run(*UV, "pip", "install", f"--python={sys.executable}", "--target=.", "--require-hashes", "-r", lock, cwd=site)
        (site / "uwsgi").write_text(_SCRIPT)
        (site / "uwsgi").chmod(0o755)

    return str(cached("uwsgi", lock.read_text() + sys.version + _SCRIPT, install) / "uwsgi")
