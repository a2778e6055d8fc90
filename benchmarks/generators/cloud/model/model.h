// Models of links and disks. Their settings and counters are in a file that hardware.go also maps.
// Times are nanoseconds of CLOCK_MONOTONIC, and rates are bytes per second.
#define _GNU_SOURCE
#include <poll.h>
#include <stdint.h>

#define SECOND INT64_C(1000000000)
enum { HOSTS = 4 };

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

int64_t now(void);
// Wait until a descriptor is ready, or until the deadline.
void poll_until(struct pollfd *fds, int count, int64_t deadline);
// Carry IP packets between the hosts, forever.
void run_links(void);
// Run a command on a disk, until it exits.
void run_on_disk(volatile struct disk *disk, char **command);
