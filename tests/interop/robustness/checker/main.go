// Command checker runs etcd's robustness checks against a cluster that another program starts and disturbs.
//
// `checker record` sends one of etcd's kinds of traffic and saves what the clients saw. `checker check` compares that
// with etcd's model and with the requests in the cluster's log. Both use the packages of etcd unchanged.
package main

import (
	"fmt"
	"os"

	"go.uber.org/zap"
)

func main() {
	commands := map[string]func(*zap.Logger, []string) error{"record": record, "check": check}
	if len(os.Args) < 2 || commands[os.Args[1]] == nil {
		fmt.Fprintln(os.Stderr, "usage: checker record|check [flags] DIRECTORY")
		os.Exit(2)
	}
	log := zap.Must(zap.NewDevelopment(zap.IncreaseLevel(zap.WarnLevel), zap.AddStacktrace(zap.PanicLevel)))
	if err := commands[os.Args[1]](log, os.Args[2:]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
