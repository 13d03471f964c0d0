// Adapters for the Go clients. The first argument names the library; the line protocol is in docs/clients.md.
package main

import (
	"bufio"
	"fmt"
	"log"
	"os"
	"strconv"
)

const (
	sessionExpirySeconds = 3600
	topic                = "numbers"
)

// job is what the command line asks for. The role is the client id as well.
type job struct {
	role string
	url  string
	qos  byte
}

// client is a library that is connected.
type client interface {
	subscribe(filter string) error
	// publish calls report, sooner or later.
	publish(payload string)
}

var libraries = map[string]func(job) (client, error){"paho": connectPaho, "autopaho": connectAutopaho}

func report(payload string, err error) {
	if err != nil {
		fmt.Println("failed", payload, err)
		return
	}
	fmt.Println("acked", payload)
}

func main() {
	if len(os.Args) != 7 || libraries[os.Args[1]] == nil {
		log.Fatal("usage: adapter paho|autopaho ROLE URL VERSION QOS FILTER")
	}
	qos, err := strconv.ParseUint(os.Args[5], 10, 2)
	if err != nil {
		log.Fatal(err)
	}
	// Each library speaks one version.
	asked := job{role: os.Args[2], url: os.Args[3], qos: byte(qos)}
	connected, err := libraries[os.Args[1]](asked)
	if err != nil {
		log.Fatal(err)
	}
	if asked.role != "publisher" {
		if err := connected.subscribe(os.Args[6]); err != nil {
			log.Fatal(err)
		}
		fmt.Println("subscribed")
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		connected.publish(lines.Text())
	}
}
