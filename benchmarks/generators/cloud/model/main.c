// model FILE links          carries IP packets between the TUN devices on descriptors 3 to 6
// model FILE N COMMAND...   runs COMMAND on the disk of host N
//
// This is C because the timers of Go and Python are up to a millisecond late: a whole round trip between zones.
#include "model.h"

#include <err.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <time.h>

volatile struct hardware *world;

int64_t now() {
  struct timespec time;
  clock_gettime(CLOCK_MONOTONIC, &time);
  return time.tv_sec * SECOND + time.tv_nsec;
}

void poll_until(struct pollfd *fds, int count, int64_t deadline) {
  int64_t left = deadline - now();
  if (left < 0) left = 0;
  ppoll(fds, count, &(struct timespec){left / SECOND, left % SECOND}, nullptr);
}

int main(int count, char **args) {
  if (count < 3) errx(2, "usage: model FILE links, or model FILE HOST COMMAND...");
  int file = open(args[1], O_RDWR | O_CLOEXEC);
  world = mmap(nullptr, sizeof *world, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
  if (world == MAP_FAILED) err(1, "%s", args[1]);
  if (strcmp(args[2], "links") == 0) {
    run_links();
  } else {
    int host = atoi(args[2]);
    srandom(10 + host); // Disks are late independently of each other.
    run_on_disk(&world->disk[host], args + 3);
  }
}
