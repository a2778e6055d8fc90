#!/usr/bin/env bash
# On ext4 in Linux 7.3, `write_bytes` of /proc/PID/io counts 256 KiB for a synced write of 100 B, if that part of the file
# was first filled by one write of 256 KiB. It is easy to believe that the counter shows what goes to the disk, rounded
# up to pages. But the large write has created one large folio in the page cache, and the kernel counts a whole folio
# each time that it becomes dirty. The disk still receives one block.
#
# A write-ahead log that writes zeros in advance therefore seems to write 64 times as much as it does, in iotop and
# pidstat too. POSIX_FADV_WILLNEED before the zeros avoids that, because it fills the cache with single pages.
set -euo pipefail
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
echo "Linux $(uname -r), $(findmnt -no FSTYPE -T "$directory")"

diff - <(python3 -c '
import os, sys

SIZE, WRITES = 256 << 10, 50

def counted():
    return int(dict(line.split(": ") for line in open("/proc/self/io"))["write_bytes"])

for name in ("zeros", "advice and zeros"):
    fd = os.open(os.path.join(sys.argv[1], name), os.O_RDWR | os.O_CREAT)
    os.posix_fallocate(fd, 0, SIZE)
    if name != "zeros":
        os.posix_fadvise(fd, 0, SIZE, os.POSIX_FADV_WILLNEED)
    os.pwrite(fd, bytes(SIZE), 0)
    os.fdatasync(fd)
    before = counted()
    for number in range(WRITES):
        os.pwrite(fd, b"x" * 100, 100 * number)
        os.fdatasync(fd)
    print(f"{name}: {(counted() - before) // WRITES >> 10} KiB for each write")
' "$directory") <<'OUTPUT'
zeros: 256 KiB for each write
advice and zeros: 4 KiB for each write
OUTPUT
echo "as described"
