// Links with a delay, a rate and a queue. They carry IP packets, so the kernel's TCP reacts as on a real network.
#include "model.h"

#include <err.h>
#include <fcntl.h>
#include <netinet/ip.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/prctl.h>
#include <unistd.h>

enum {
  FIRST_DEVICE = 3,        // descriptor of the TUN device of host 0
  FIRST_ADDRESS = 10,      // last byte of the address of host 0
  READS_PER_TURN = 64,     // keeps one busy host from delaying the others
  MAX_QUEUE = SECOND / 20, // a packet that would wait longer is dropped
  TOLERANCE = 5000,        // a packet that is due this soon is not worth a timer
};

struct packet {
  struct packet *next;
  int64_t due;
  int size;
  char data[];
};

static struct queue {
  struct packet *first, *last;
  int64_t busy_until;
} queues[HOSTS][HOSTS];

static void enqueue(int from, int to, const void *data, int size) {
  auto link = &world->link[from][to];
  auto queue = &queues[from][to];
  int64_t time = now();
  if (queue->busy_until > time + MAX_QUEUE) return;
  link->bytes += size;
  queue->busy_until = MAX(queue->busy_until, time) + size * SECOND / link->rate;

  struct packet *packet = malloc(sizeof *packet + size);
  if (!packet) err(1, "cannot queue a packet");
  *packet = (struct packet){.due = queue->busy_until + link->delay, .size = size};
  memcpy(packet->data, data, size);
  if (queue->first) {
    queue->last->next = packet;
  } else {
    queue->first = packet;
  }
  queue->last = packet;
}

// Queue the packets that a host has sent.
static void receive(int from) {
  union {
    struct iphdr header;
    char bytes[IP_MAXPACKET];
  } packet;
  for (int i = 0; i < READS_PER_TURN; i++) {
    int size = read(FIRST_DEVICE + from, &packet, sizeof packet);
    if (size < (int)sizeof packet.header) return;
    unsigned to = (ntohl(packet.header.daddr) & 0xff) - FIRST_ADDRESS;
    if (packet.header.version == 4 && to < HOSTS) enqueue(from, to, &packet, size);
  }
}

// Deliver the packets that are due, and return when the next one is.
static int64_t deliver(struct queue *queue, int to) {
  while (queue->first) {
    auto packet = queue->first;
    if (packet->due > now() + TOLERANCE) return packet->due;
    if (write(FIRST_DEVICE + to, packet->data, packet->size) < 0) warn("cannot deliver a packet");
    queue->first = packet->next;
    free(packet);
  }
  return INT64_MAX;
}

void run_links() {
  prctl(PR_SET_TIMERSLACK, 1);
  struct pollfd devices[HOSTS];
  for (int host = 0; host < HOSTS; host++) {
    devices[host] = (struct pollfd){.fd = FIRST_DEVICE + host, .events = POLLIN};
    fcntl(devices[host].fd, F_SETFL, O_NONBLOCK);
  }
  for (;;) {
    int64_t next = now() + SECOND;
    for (int from = 0; from < HOSTS; from++) {
      if (devices[from].revents) receive(from);
      for (int to = 0; to < HOSTS; to++) {
        int64_t due = deliver(&queues[from][to], to);
        next = MIN(next, due);
      }
    }
    poll_until(devices, HOSTS, next);
  }
}
