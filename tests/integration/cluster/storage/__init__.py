"""The log and the store through kills, damage and full disks."""
