// Command cloud runs a scenario against three members on modelled disks and links, and prints its figures as JSON.
//
//	cloud -model PROGRAM -objects FILE -registry FILE SCENARIO SERVER...
//
// It needs an empty working directory and an empty network namespace.
package main

import (
	"encoding/json"
	"flag"
	"log"
	"net"
	"os"
	"sync"
)

var (
	model        = flag.String("model", "", "the compiled program of the directory model")
	objectFile   = flag.String("objects", "", "a JSON file with Kubernetes objects")
	registryFile = flag.String("registry", "", "a JSON file with the changes that a control plane has made")
	scale        = flag.Float64("scale", 1, "factor for the duration of loads and the amount of data")
)

var (
	figures     = map[string]float64{}
	figuresLock sync.Mutex
)

// report adds to a figure, whose name includes its unit.
func report(name string, value float64) {
	figuresLock.Lock()
	defer figuresLock.Unlock()
	figures[name] += value
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func main() {
	flag.Parse()
	scenario := scenarios[flag.Arg(0)]
	if scenario == nil {
		log.Fatalf("unknown scenario %q: see scenarios.go", flag.Arg(0))
	}
	if len(must(net.InterfaceAddrs())) > 0 {
		log.Fatal("the network namespace is not empty: use unshare --net")
	}
	server = flag.Args()[1:]
	buildHosts()
	report(failures, 0)
	scenario()
	report("elections", float64(term()-firstTerm))
	for _, m := range members {
		kill(m)
	}
	check(json.NewEncoder(os.Stdout).Encode(figures))
}
