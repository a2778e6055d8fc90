package main

import (
	"slices"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
)

// omitLost removes unanswered transactions with a put that is not in the log. They never took effect.
//
// etcd removes most of them itself. But it takes one for persisted if it also deletes a key that any request in the log
// deletes, and Porcupine then tries all orders of these transactions at every later step. An unanswered request may
// always have had no effect, so omitting one cannot hide a violation.
func omitLost(reports []report.ClientReport, persisted []model.EtcdRequest) {
	logged := map[model.PutOptions]bool{}
	for _, request := range persisted {
		for _, put := range puts(request) {
			logged[put] = true
		}
	}
	for i := range reports {
		reports[i].KeyValue = slices.DeleteFunc(reports[i].KeyValue, func(operation porcupine.Operation) bool {
			lost := slices.ContainsFunc(puts(operation.Input.(model.EtcdRequest)), func(put model.PutOptions) bool { return !logged[put] })
			return lost && operation.Output.(model.MaybeEtcdResponse).Error != ""
		})
	}
}

// puts returns the keys and values that a request may write.
func puts(request model.EtcdRequest) (found []model.PutOptions) {
	if request.Type == model.Txn {
		for _, operation := range request.Txn.AllOperations() {
			if operation.Type == model.PutOperation {
				found = append(found, model.PutOptions{Key: operation.Put.Key, Value: operation.Put.Value})
			}
		}
	}
	return found
}
