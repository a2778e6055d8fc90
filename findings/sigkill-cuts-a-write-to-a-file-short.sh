#!/usr/bin/env bash
# On Linux, SIGKILL ends a single write(2) to a regular file in the middle, and the first part stays in the file. Signals
# that have a handler do not interrupt such a write, so it is easy to believe that only a power failure can tear one. But
# the kernel checks for a fatal signal each time that it has copied a piece into the page cache.
#
# A write-ahead log must therefore expect a torn record after `kill -9` or an OOM kill.
set -euo pipefail
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT

diff - <(python3 -c '
import os, signal, sys

SIZE = 128 << 20

def written(number):
    """Send a signal to a process that has begun its only write, and return the size of its file."""
    fd = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT | os.O_TRUNC)
    if not (child := os.fork()):
        signal.signal(signal.SIGUSR1, lambda *_: None)
        os.write(fd, bytes(SIZE))
        os._exit(0)
    while not os.fstat(fd).st_size:
        pass
    os.kill(child, number)
    os.waitpid(child, 0)
    return os.fstat(fd).st_size

for number in (signal.SIGUSR1, signal.SIGKILL):
    print(number.name, "cut short" if any(written(number) < SIZE for _ in range(5)) else "complete")
' "$directory/file") <<'OUTPUT'
SIGUSR1 complete
SIGKILL cut short
OUTPUT
echo "as described"
