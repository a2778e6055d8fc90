// Models of links and disks. Their settings and counters are in a file that hardware.go also maps.
// Times are nanoseconds of CLOCK_MONOTONIC, and rates are bytes per second.
#define _GNU_SOURCE
#include <poll.h>
#include <stdint.h>

constexpr int64_t SECOND = 1'000'000'000;
constexpr int HOSTS = 4;

// hardware.go has the same structures, and describes their fields.
struct link {
  int64_t delay, rate, bytes;
};

struct disk {
  int64_t sync, rate, iops, late_one_in, late, stalled_until, syncs, bytes, pid;
};

struct hardware {
  struct link link[HOSTS][HOSTS];
  struct disk disk[HOSTS];
};

extern volatile struct hardware *world;

int64_t now();
// Wait until a descriptor is ready, or until the deadline.
void poll_until(struct pollfd *fds, int count, int64_t deadline);
// Carry IP packets between the hosts, forever.
[[noreturn]] void run_links();
// Run a command on a disk, until it exits.
void run_on_disk(volatile struct disk *disk, char **command);
