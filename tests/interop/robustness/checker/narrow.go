package main

import (
	"maps"
	"slices"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
)

// narrow delays the start of each operation until all operations with a lower revision have started.
//
// Porcupine tries operations in the order of their starts. On a busy machine that is far from the order in which they
// took effect, and the search takes exponential time. A shorter operation allows fewer linearizations, so this cannot
// hide a violation. It cannot invent one either, because revisions never decrease in a linearization.
func narrow(reports []report.ClientReport) {
	watched := watchedRevisions(reports)
	byRevision := map[int64][]*porcupine.Operation{}
	for _, client := range reports {
		for i, operation := range client.KeyValue {
			if revision := revisionOf(operation, watched); revision > 0 {
				byRevision[revision] = append(byRevision[revision], &client.KeyValue[i])
			}
		}
	}
	var started int64
	for _, revision := range slices.Sorted(maps.Keys(byRevision)) {
		earliest := started + 1
		for _, operation := range byRevision[revision] {
			operation.Call = min(max(operation.Call, earliest), operation.Return-1)
			started = max(started, operation.Call)
		}
	}
}

// watchedRevisions returns the revision of each put that a watcher has seen.
func watchedRevisions(reports []report.ClientReport) map[model.PutOptions]int64 {
	revisions := map[model.PutOptions]int64{}
	for _, client := range reports {
		for _, watch := range client.Watch {
			for _, response := range watch.Responses {
				for _, event := range response.Events {
					if event.Type == model.PutOperation {
						revisions[model.PutOptions{Key: event.Key, Value: event.Value}] = event.Revision
					}
				}
			}
		}
	}
	return revisions
}

// revisionOf returns the revision in the response, or that of an unanswered put. It is not positive if it is unknown.
func revisionOf(operation porcupine.Operation, watched map[model.PutOptions]int64) int64 {
	request, response := operation.Input.(model.EtcdRequest), operation.Output.(model.MaybeEtcdResponse)
	if written := puts(request); response.Error != "" && len(written) > 0 {
		return watched[written[0]]
	}
	return response.Revision
}
