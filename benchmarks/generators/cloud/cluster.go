// The members, which are identified by the number of their host.

package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const leader, follower, lastFollower = 1, 2, 3

var (
	members   = []int{leader, follower, lastFollower}
	server    []string // the command, without flags
	processes [hosts]*exec.Cmd
	clients   [hosts]*clientv3.Client
	firstTerm uint64
	ctx       = context.Background()
)

func name(m int) string      { return fmt.Sprint("m", m) }
func clientURL(m int) string { return "http://" + address(m) + ":2379" }
func peerURL(m int) string   { return "http://" + address(m) + ":2380" }

func others(m int) []int {
	return slices.DeleteFunc(slices.Clone(members), func(other int) bool { return other == m })
}

func connect(m int) *clientv3.Client {
	return must(clientv3.New(clientv3.Config{Endpoints: []string{clientURL(m)}, Logger: zap.NewNop()}))
}

func start(m int) {
	var cluster []string
	for _, member := range members {
		cluster = append(cluster, name(member)+"="+peerURL(member))
	}
	flags := []string{
		"--name", name(m),
		"--data-dir", name(m),
		"--listen-client-urls", clientURL(m),
		"--advertise-client-urls", clientURL(m),
		"--listen-peer-urls", peerURL(m),
		"--initial-advertise-peer-urls", peerURL(m),
		"--initial-cluster", strings.Join(cluster, ","),
	}
	processes[m] = exec.Command(*model, slices.Concat([]string{worldFile, fmt.Sprint(m)}, server, flags)...)
	processes[m].Stderr = must(os.Create(name(m) + ".log"))
	spawn(m, processes[m])
}

func kill(m int) {
	check(syscall.Kill(int(world.disk[m].pid), syscall.SIGKILL))
	check(processes[m].Wait())
}

// waitUntilServing waits for a linearizable read. Each attempt has a new connection, to avoid gRPC's backoff.
func waitUntilServing(m int) {
	for began := time.Now(); time.Since(began) < time.Minute+seconds(60); time.Sleep(20 * ms) {
		clients[m] = connect(m)
		attempt, cancel := context.WithTimeout(ctx, 300*ms)
		err := get(m)(attempt)
		cancel()
		if err == nil {
			return
		}
		clients[m].Close()
	}
	log.Fatalf("%s does not serve. Its log:\n%s", name(m), must(os.ReadFile(name(m)+".log")))
}

func status(m int) *clientv3.StatusResponse { return must(clients[m].Status(ctx, clientURL(m))) }

func term() (highest uint64) {
	for _, m := range members {
		highest = max(highest, status(m).RaftTerm)
	}
	return highest
}

// startCluster starts all members, with the given duration of a sync and round trip between them.
func startCluster(sync, roundTrip time.Duration) {
	setPeerLinks(roundTrip, fastLink)
	for _, m := range members {
		start(m)
	}
	for _, m := range members {
		waitUntilServing(m)
	}
	for _, m := range others(leader) {
		if s := status(m); s.Leader == s.Header.MemberId {
			must(clients[m].MoveLeader(ctx, status(leader).Header.MemberId))
		}
	}
	for _, m := range members {
		must(clients[m].Put(ctx, readKey, object()))
	}
	setSyncs(sync)
	firstTerm = term()
}
