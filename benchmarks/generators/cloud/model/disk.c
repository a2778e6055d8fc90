// A cloud volume. seccomp traps a server's syncs, and this process answers them after the time that the volume would
// need (see seccomp_unotify(2)). Nothing becomes durable.
#include "model.h"

#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <signal.h>
#include <stddef.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/param.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

enum {
  MAX_FILES = 4096,
  MAX_SYNCS = 256,
  PAGE = 4096,
  PAGES_PER_OPERATION = 64,
  BURST = SECOND / 10, // unused capacity that a disk can save up
};

// What was written through each descriptor since its last sync.
static struct file {
  int64_t first, end;        // the latest run of adjacent pages, which share I/O operations
  int64_t pages, operations; // totals of the earlier runs
  int64_t inode, position;   // as of the last sync
} files[MAX_FILES];

// The syncs in progress.
static struct sync {
  uint64_t call;
  int64_t due;
} syncs[MAX_SYNCS];
static int sync_count;

static void end_run(struct file *file) {
  int64_t pages = file->end - file->first;
  file->pages += pages;
  file->operations += howmany(pages, PAGES_PER_OPERATION);
  file->first = file->end = 0;
}

static void count_write(struct file *file, int64_t offset, int64_t size) {
  int64_t page = offset / PAGE;
  if (page < file->first || page > file->end) {
    end_run(file);
    file->first = page;
  }
  file->end = MAX(file->end, howmany(offset + size, PAGE));
}

// write(2) is not trapped, because sockets use it too. The file's position shows how much it wrote.
static void count_appends(int process, int fd, struct file *file) {
  struct stat status;
  int copy = syscall(SYS_pidfd_getfd, process, fd, 0);
  if (fstat(copy, &status) == 0 && S_ISREG(status.st_mode)) {
    int64_t before = file->inode == (int64_t)status.st_ino ? file->position : 0;
    file->inode = status.st_ino;
    file->position = lseek(copy, 0, SEEK_CUR);
    if (file->position > before) count_write(file, before, file->position - before);
  }
  close(copy);
}

// Start a sync, and return when it ends. Syncs overlap, but share the disk's rate and IOPS.
static int64_t start_sync(volatile struct disk *disk, struct file *file) {
  static int64_t busy_until;
  end_run(file);
  int64_t bytes = file->pages * PAGE;
  int64_t operations = MAX(file->operations, 1);
  file->pages = file->operations = 0;
  disk->syncs++;
  disk->bytes += bytes;

  int64_t time = now();
  int64_t transfer = MAX(bytes * SECOND / disk->rate, operations * SECOND / disk->iops);
  busy_until = MAX(busy_until, time - BURST) + transfer;
  int64_t start = MAX(MAX(time, busy_until), disk->stalled_until);
  bool is_late = disk->late_one_in && random() % disk->late_one_in == 0;
  return start + disk->sync + (is_late ? disk->late : 0);
}

#define LOAD(field) BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, field))
#define RETURN(action) BPF_STMT(BPF_RET | BPF_K, action)
#define ON(call, action) BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, call, 0, 1), RETURN(action)
#define REFUSE (SECCOMP_RET_ERRNO | ENOSYS)
// Older kernel headers lack these.
#define WAIT_KILLABLE_RECV (1 << 5)
#define NOTIF_SET_FLAGS SECCOMP_IOW(4, uint64_t)
#define SYNC_WAKE_UP 1

// Install the filter for this process and its children. Return the descriptor that reports their calls.
static int trap_calls() {
  struct sock_filter filter[] = {
      LOAD(nr),
      ON(SYS_fsync, SECCOMP_RET_USER_NOTIF),
      ON(SYS_fdatasync, SECCOMP_RET_USER_NOTIF),
      ON(SYS_pwrite64, SECCOMP_RET_USER_NOTIF),
      // Other ways to write or sync would escape the model. Extend it before a server uses them.
      ON(SYS_io_uring_setup, REFUSE),
      ON(SYS_io_setup, REFUSE),
      ON(SYS_pwritev, REFUSE),
      ON(SYS_pwritev2, REFUSE),
      ON(SYS_msync, REFUSE),
      ON(SYS_syncfs, REFUSE),
      // So would openat with O_DSYNC.
      BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_openat, 0, 3),
      LOAD(args[2]),
      BPF_JUMP(BPF_JMP | BPF_JSET | BPF_K, O_DSYNC, 0, 1),
      RETURN(REFUSE),
      RETURN(SECCOMP_RET_ALLOW),
  };
  struct sock_fprog program = {sizeof filter / sizeof *filter, filter};
  prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
  int flags = SECCOMP_FILTER_FLAG_NEW_LISTENER | WAIT_KILLABLE_RECV;
  int calls = syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, &program);
  if (calls < 0) err(1, "cannot trap syncs, which needs Linux 5.19");
  ioctl(calls, NOTIF_SET_FLAGS, SYNC_WAKE_UP); // Since Linux 6.6, this makes a trap cheaper.
  return calls;
}

static void answer(int calls, uint64_t call, int flags) {
  ioctl(calls, SECCOMP_IOCTL_NOTIF_SEND, &(struct seccomp_notif_resp){.id = call, .flags = flags});
}

static void receive_call(int calls, int process, volatile struct disk *disk) {
  struct seccomp_notif call = {};
  if (ioctl(calls, SECCOMP_IOCTL_NOTIF_RECV, &call) != 0) return;
  unsigned fd = call.data.args[0];
  auto file = &files[fd % MAX_FILES];
  if (call.data.nr == SYS_pwrite64) {
    count_write(file, call.data.args[3], call.data.args[2]);
    answer(calls, call.id, SECCOMP_USER_NOTIF_FLAG_CONTINUE);
  } else {
    count_appends(process, fd, file);
    syncs[sync_count++] = (struct sync){call.id, start_sync(disk, file)};
  }
}

// Answer the syncs that are due, and return when the next one is.
static int64_t finish_syncs(int calls) {
  int64_t next = now() + SECOND;
  for (int i = sync_count - 1; i >= 0; i--) {
    if (syncs[i].due <= now()) {
      answer(calls, syncs[i].call, 0);
      syncs[i] = syncs[--sync_count];
    } else {
      next = MIN(next, syncs[i].due);
    }
  }
  return next;
}

void run_on_disk(volatile struct disk *disk, char **command) {
  int calls = trap_calls();
  int child = fork();
  if (child < 0) err(1, "fork");
  if (child == 0) {
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    execvp(command[0], command);
    err(1, "%s", command[0]);
  }
  disk->pid = child;
  prctl(PR_SET_TIMERSLACK, 1); // After the fork, so that the server keeps ordinary timers.

  int process = syscall(SYS_pidfd_open, child, 0);
  enum { CALLED, EXITED };
  struct pollfd events[] = {[CALLED] = {calls, POLLIN, 0}, [EXITED] = {process, POLLIN, 0}};
  while (!events[EXITED].revents) {
    if (events[CALLED].revents && sync_count < MAX_SYNCS) receive_call(calls, process, disk);
    poll_until(events, 2, finish_syncs(calls));
  }
}
