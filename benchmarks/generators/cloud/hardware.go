// The hosts, with their links and disks. Host 0 has the clients, and hosts 1 to 3 the members.

package main

import (
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	ms       = time.Millisecond
	KB       = 1000
	MB       = 1000 * KB
	hosts    = 4
	fastLink = 1250 * MB // bytes per second: 10 Gbit/s
	diskRate = 125 * MB  // bytes per second; with diskIOPS, the baseline of AWS's gp3
	diskIOPS = 3000
)

// A link is one direction between two hosts.
type link struct {
	delay time.Duration
	rate  int64 // bytes per second
	bytes int64 // carried so far
}

type disk struct {
	sync         time.Duration
	rate, iops   int64         // bytes and operations per second
	lateOneIn    int64         // one of this many syncs is late; 0: none
	late         time.Duration // additional duration of such a sync
	stalledUntil int64         // nanoseconds of CLOCK_MONOTONIC
	syncs, bytes int64         // so far
	pid          int64         // of the server
}

// The layout is that of model/model.h.
type hardware struct {
	link [hosts][hosts]link
	disk [hosts]disk
}

const worldFile = "world"

var (
	world  *hardware          // shared with the models, so a change takes effect at once
	onHost [hosts]chan func() // runs functions in the network namespace of each host
)

func address(host int) string { return fmt.Sprintf("192.0.2.%d", 10+host) }

// buildHosts gives each host a network namespace, and starts the links between them.
func buildHosts() {
	size := int(unsafe.Sizeof(*world))
	file := must(os.Create(worldFile))
	check(file.Truncate(int64(size)))
	memory := must(unix.Mmap(int(file.Fd()), 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED))
	world = (*hardware)(unsafe.Pointer(&memory[0]))
	for _, m := range members {
		world.disk[m] = disk{rate: diskRate, iops: diskIOPS}
		setLink(0, m, 0, fastLink)
	}
	setPeerLinks(0, fastLink)

	links := exec.Command(*model, worldFile, "links")
	devices := make(chan *os.File)
	for host := range hosts {
		onHost[host] = make(chan func())
		go func() {
			runtime.LockOSThread() // A namespace belongs to a thread.
			if host > 0 {
				check(unix.Unshare(unix.CLONE_NEWNET))
			}
			devices <- createDevice(host)
			for work := range onHost[host] {
				work()
			}
		}()
		links.ExtraFiles = append(links.ExtraFiles, <-devices)
	}
	spawn(0, links)
}

// createDevice gives the current namespace a TUN device, as its only way to other hosts.
func createDevice(host int) *os.File {
	fd := must(unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC, 0))
	request := must(unix.NewIfreq("wire"))
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	check(unix.IoctlIfreq(fd, unix.TUNSETIFF, request))
	for _, arguments := range []string{
		"link set lo up",
		"link set wire mtu 8500 txqueuelen 20000 up",
		"addr add " + address(host) + " dev wire",
		"route add 192.0.2.0/24 dev wire congctl cubic",
	} {
		check(exec.Command("ip", strings.Fields(arguments)...).Run())
	}
	return os.NewFile(uintptr(fd), "wire")
}

// spawn starts a command on a host. It is killed when this process exits.
func spawn(host int, command *exec.Cmd) {
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	started := make(chan error)
	onHost[host] <- func() { started <- command.Start() }
	check(<-started)
}

// setLink sets the round trip and the bytes per second between two hosts.
func setLink(a, b int, roundTrip time.Duration, rate int64) {
	for _, direction := range []*link{&world.link[a][b], &world.link[b][a]} {
		direction.delay, direction.rate = roundTrip/2, rate
	}
}

func setPeerLinks(roundTrip time.Duration, rate int64) {
	for _, m := range members {
		for _, other := range others(m) {
			setLink(m, other, roundTrip, rate)
		}
	}
}

func setSyncs(duration time.Duration) {
	for _, m := range members {
		world.disk[m].sync = duration
	}
}

// stall holds back the syncs that a member begins during the given time.
func stall(m int, duration time.Duration) {
	var now unix.Timespec
	check(unix.ClockGettime(unix.CLOCK_MONOTONIC, &now))
	world.disk[m].stalledUntil = now.Nano() + duration.Nanoseconds()
}

// peerBytes returns the bytes that these members have received from other members.
func peerBytes(receivers ...int) (total float64) {
	for _, to := range receivers {
		for _, from := range others(to) {
			total += float64(world.link[from][to].bytes)
		}
	}
	return total
}
