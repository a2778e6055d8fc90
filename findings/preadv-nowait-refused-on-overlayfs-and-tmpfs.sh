#!/usr/bin/env bash
# On Linux 7.3, os.preadv with RWF_NOWAIT fails with EOPNOTSUPP on overlayfs and on tmpfs, even if the data is in memory,
# and even if the file system below the overlay accepts the flag.
#
# A container's own file system is usually an overlay, so code that catches only BlockingIOError works on the host and
# fails in a container without a volume. Treat EOPNOTSUPP as "cannot tell", and read in a thread.
#
# Needs the right to mount, and a TMPDIR on ext4.
set -euo pipefail
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
mkdir ext4 overlayfs tmpfs lower upper work
cat >read.py <<'PYTHON'
import errno
import os

for name in ("ext4", "overlayfs", "tmpfs"):
    descriptor = os.open(f"{name}/file", os.O_RDWR | os.O_CREAT)
    os.write(descriptor, b"cached")
    try:
        print(name, os.preadv(descriptor, [bytearray(6)], 0, os.RWF_NOWAIT))
    except OSError as error:
        print(name, "EOPNOTSUPP" if error.errno == errno.EOPNOTSUPP else error)
PYTHON

diff - <(unshare --map-root-user --mount sh -ec '
mount -t overlay overlay -o lowerdir=lower,upperdir=upper,workdir=work overlayfs
mount -t tmpfs tmpfs tmpfs
python3 read.py
') <<'OUTPUT'
ext4 6
overlayfs EOPNOTSUPP
tmpfs EOPNOTSUPP
OUTPUT
echo "as described"
