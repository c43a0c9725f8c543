// Command clients runs many of etcd's Go clients, each with its own connection and lock.
//
// It is compiled together with the example of docs/connect.md, which defines clientConfig. It prints "ready" when all
// clients hold their locks. On SIGTERM, it prints one line of JSON. Outcome in __init__.py describes the fields.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

const (
	putInterval  = 500 * time.Millisecond
	putTimeout   = 5 * time.Second
	setupTimeout = time.Minute
)

var (
	writers = flag.Int("writers", 0, "clients that send puts")
	idle    = flag.Int("idle", 0, "clients that only hold their locks")
	ttl     = flag.Int("ttl", 0, "TTL of the locks in seconds")
	kind    = flag.String("kind", "go", "one of the kinds in __init__.py")
)

type outcome struct {
	Puts   int            `json:"puts"`
	Errors map[string]int `json:"errors"`
	Gap    float64        `json:"longest_gap_seconds"`
	Works  bool           `json:"works"`
	Holds  bool           `json:"holds_lease"`
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatalf("cannot start a client: %v", err)
	}
	return value
}

func connect() *clientv3.Client {
	config := clientConfig()
	config.Logger = zap.NewNop()
	switch *kind {
	case "go":
	case "go-keepalive":
		config.DialOptions = nil
	case "go-autosync":
		config.DialOptions, config.AutoSyncInterval = nil, 5*time.Second
	case "go-defaults":
		config.DialOptions, config.DialKeepAliveTime, config.DialKeepAliveTimeout = nil, 0, 0
	default:
		log.Fatalf("unknown kind %q", *kind)
	}
	return must(clientv3.New(config))
}

// write sends one put at a time until the run ends. A gap that is still open then also counts.
func write(running context.Context, client *clientv3.Client, key string, result *outcome) {
	acknowledged := time.Now()
	for running.Err() == nil {
		ctx, cancel := context.WithTimeout(context.Background(), putTimeout)
		_, err := client.Put(ctx, key, "")
		cancel()
		result.Gap = max(result.Gap, time.Since(acknowledged).Seconds())
		if err == nil {
			result.Puts, acknowledged = result.Puts+1, time.Now()
		} else {
			result.Errors[err.Error()]++
		}
		time.Sleep(putInterval)
	}
}

// start connects a client and acquires its lock. The returned function runs the client until the run ends.
func start(number int, result *outcome) func(context.Context) {
	setup, cancel := context.WithTimeout(context.Background(), setupTimeout)
	defer cancel()
	client, key := connect(), fmt.Sprint(*kind, "/", time.Now().UnixNano())
	result.Errors = map[string]int{}
	session := must(concurrency.NewSession(client, concurrency.WithTTL(*ttl)))
	lock := concurrency.NewMutex(session, key)
	must(lock, lock.Lock(setup))
	return func(running context.Context) {
		if number < *writers {
			write(running, client, key, result)
		}
		<-running.Done()
		ctx, cancel := context.WithTimeout(context.Background(), putTimeout)
		defer cancel()
		response, err := client.Txn(ctx).If(lock.IsOwner()).Commit()
		result.Works = err == nil
		select {
		case <-session.Done():
		default:
			result.Holds = result.Works && response.Succeeded
		}
	}
}

func main() {
	flag.Parse()
	running, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	results := make([]outcome, *writers+*idle)
	var clients sync.WaitGroup
	for number := range results {
		run := start(number, &results[number])
		clients.Go(func() { run(running) })
	}
	fmt.Println("ready")
	clients.Wait()
	if err := json.NewEncoder(os.Stdout).Encode(results); err != nil {
		log.Fatal(err)
	}
}
