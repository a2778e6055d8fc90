// Package testserver gives the storage tests of Kubernetes a member of raftkv where they expect an embedded etcd.
// tests/interop/kubernetes/test_storage.py puts this file in the place of the original one when it runs them.
package testserver

import (
	"bufio"
	"os"
	"os/exec"
	"regexp"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"
)

// The line that a member logs once it serves clients.
var serving = regexp.MustCompile(`clients on ([0-9.:]+)`)

// T is the part of testing.TB that RunEtcd uses.
type T interface {
	Cleanup(func())
	Fatal(args ...any)
	Helper()
	Logf(format string, args ...any)
	TempDir() string
}

// RunEtcd starts a member with an empty store, stops it at the end of the test, and returns a client.
// Of the settings that the functions change, only the interval of progress notifications is used.
func RunEtcd(t T, changes ...func(*embed.Config)) *kubernetes.Client {
	t.Helper()
	config := embed.NewConfig()
	config.WatchProgressNotifyInterval = time.Minute
	for _, change := range changes {
		change(config)
	}
	member := exec.Command(os.Getenv("RAFTKV_PYTHON"), "-m", "raftkv",
		"--data-dir", t.TempDir(),
		"--listen-client-urls", "http://127.0.0.1:0", "--advertise-client-urls", "http://127.0.0.1:0",
		"--listen-peer-urls", "http://127.0.0.1:0",
		"--watch-progress-notify-interval", config.WatchProgressNotifyInterval.String())
	log, err := member.StderrPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := member.Start(); err != nil {
		t.Fatal(err)
	}
	address := make(chan string, 1)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for lines := bufio.NewScanner(log); lines.Scan(); {
			t.Logf("%s", lines.Text())
			if found := serving.FindStringSubmatch(lines.Text()); found != nil {
				address <- found[1]
			}
		}
	}()
	t.Cleanup(func() {
		member.Process.Kill()
		<-ended
		member.Wait()
	})

	var endpoint string
	select {
	case endpoint = <-address:
	case <-ended:
		t.Fatal("the member ended before it served clients")
	case <-time.After(time.Minute):
		t.Fatal("the member does not serve clients")
	}
	client, err := kubernetes.New(clientv3.Config{
		Endpoints:   []string{"http://" + endpoint},
		DialTimeout: time.Minute,
		Logger:      zap.NewNop(),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	// The tests count requests with these wrappers.
	lists := storagetesting.NewKubernetesRecorder(client.Kubernetes)
	client.KV = storagetesting.NewKVRecorder(client.KV, lists)
	client.Kubernetes = lists
	return client
}
