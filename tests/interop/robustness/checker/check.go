package main

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"time"

	"go.etcd.io/etcd/server/v3/storage/datadir"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
)

// write is an acknowledged write. Its times are nanoseconds on the clock of the reports.
type write struct {
	Member   uint64 `json:"member"`
	Called   int64  `json:"called"`
	Returned int64  `json:"returned"`
}

// summary tells how much the checks have seen.
type summary struct {
	Operations  int     `json:"operations"`
	Failed      int     `json:"failed"`
	Compactions int     `json:"compactions"`
	Events      int     `json:"events"`
	Writes      []write `json:"writes"`
}

// check validates the reports in a directory against its requests.json, and prints a summary as JSON.
func check(log *zap.Logger, arguments []string) error {
	flags := flag.NewFlagSet("check", flag.ExitOnError)
	timeout := flags.Duration("timeout", 5*time.Minute, "time after which the search for a linearization fails")
	memory := flags.Uint64("memory", 2048, "MiB of heap above which the check fails")
	flags.Parse(arguments)
	directory := flags.Arg(0)
	go limitMemory(*memory << 20)

	reports, err := report.LoadClientReports(directory)
	if err != nil {
		return err
	}
	detail, err := report.LoadTrafficDetail(directory)
	if err != nil {
		return err
	}
	requests, err := persistedRequests(log, filepath.Join(directory, "requests.json"))
	if err != nil {
		return err
	}
	if len(requests) == 0 {
		// etcd would skip the checks of watches and of reads at a revision, and report no error.
		return errors.New("the log has no requests")
	}
	seen := summarize(reports)
	omitLost(reports, requests)
	narrow(reports)
	config := validate.Config{ExpectRevisionUnique: detail.ExpectUniqueRevision}
	result := validate.ValidateAndReturnVisualize(log, config, reports, requests, *timeout)
	if err := result.Error(); err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(seen)
}

// limitMemory ends the process once its heap is larger than `limit` bytes. Porcupine has no such limit.
func limitMemory(limit uint64) {
	// Garbage must not count, so the collector aims lower.
	debug.SetMemoryLimit(int64(limit / 4 * 3))
	for ; ; time.Sleep(100 * time.Millisecond) {
		var stats runtime.MemStats
		if runtime.ReadMemStats(&stats); stats.HeapAlloc > limit {
			fmt.Fprintf(os.Stderr, "undecided: the check needs more than %d MiB\n", limit>>20)
			os.Exit(1)
		}
	}
}

// persistedRequests converts a JSON list of InternalRaftRequests, each in base64, to requests of the model.
//
// etcd exports its conversion only as a reader of data directories, so the requests pass through a WAL of etcd.
func persistedRequests(log *zap.Logger, path string) ([]model.EtcdRequest, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	var requests [][]byte
	if err := json.Unmarshal(text, &requests); err != nil {
		return nil, err
	}
	entries := make([]*raftpb.Entry, len(requests))
	for i, data := range requests {
		entries[i] = &raftpb.Entry{Index: new(uint64(i + 1)), Data: data}
	}
	directory, err := os.MkdirTemp(filepath.Dir(path), "wal")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(directory)
	wal.SegmentSizeBytes = 1 << 20
	file, err := wal.Create(log, datadir.ToWALDir(directory), nil)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(file.Save(&raftpb.HardState{Commit: new(uint64(len(entries)))}, entries), file.Close()); err != nil {
		return nil, err
	}
	return report.PersistedRequests(log, []string{directory})
}

func summarize(reports []report.ClientReport) summary {
	found := summary{Writes: []write{}}
	for _, client := range reports {
		found.Events += client.WatchEventCount()
		found.Operations += len(client.KeyValue)
		for _, operation := range client.KeyValue {
			request, response := operation.Input.(model.EtcdRequest), operation.Output.(model.MaybeEtcdResponse)
			switch {
			case response.Error != "":
				found.Failed++
			case request.Type == model.Compact && response.ClientError == "":
				found.Compactions++
			case request.Type == model.Txn && !request.IsRead():
				found.Writes = append(found.Writes, write{uint64(response.MemberID), operation.Call, operation.Return})
			}
		}
	}
	return found
}
