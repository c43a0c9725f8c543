// Command steady-client sends requests at a fixed rate through etcd's Go client, and counts those that fail.
//
// It prints "ready" when the load begins. On SIGTERM, it waits for the requests in flight and prints a report as one
// line of JSON. It adds no retries to those of etcd's client, except for the logins of -logins.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"math/rand"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	"go.etcd.io/etcd/client/pkg/transport" // Debian installs it without the "v3" of its module path.
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

const (
	prefix       = "steady/keys/"
	keys         = 100
	valueBytes   = 256
	setupTimeout = time.Minute
	loginBackoff = 100 * time.Millisecond
)

var (
	endpoints = flag.String("endpoints", "", "comma-separated endpoints (required)")
	putRate   = flag.Int("puts", 200, "puts per second")
	readRate  = flag.Int("reads", 50, "linearizable reads per second")
	spread    = flag.Int("clients", 1, "clients that share the requests, each with connections of its own")
	timeout   = flag.Duration("timeout", 5*time.Second, "deadline of each request")
	reconnect = flag.Duration("reconnect", 0, "fixed delay between connection attempts; if unset, gRPC's backoff")
	withWatch = flag.Bool("watch", false, "check that one watch receives every acknowledged put once and in order")
	withLock  = flag.Bool("lock", false, "check that a lock is held from the start to the end")
	user      = flag.String("user", "", "NAME:PASSWORD")
	logins    = flag.Int("logins", 0, "further clients that log in at once; the run ends when all have succeeded")
	caFile    = flag.String("cacert", "", "CA certificate; enables TLS")
	hostName  = flag.String("server-name", "", "name in the members' certificate; if unset, the endpoint's host")
	certFile  = flag.String("cert", "", "client certificate")
	keyFile   = flag.String("key", "", "key of the client certificate")
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatalf("cannot start the load: %v", err)
	}
	return value
}

func connect(ctx context.Context, dialTimeout time.Duration) (*clientv3.Client, error) {
	config := clientv3.Config{
		Endpoints: strings.Split(*endpoints, ","), DialTimeout: dialTimeout, Context: ctx, Logger: zap.NewNop(),
	}
	config.Username, config.Password, _ = strings.Cut(*user, ":")
	if *caFile != "" {
		files := transport.TLSInfo{TrustedCAFile: *caFile, CertFile: *certFile, KeyFile: *keyFile, ServerName: *hostName}
		config.TLS = must(files.ClientConfig())
	}
	if *reconnect > 0 {
		fixed := backoff.Config{BaseDelay: *reconnect, MaxDelay: *reconnect, Multiplier: 1}
		params := grpc.ConnectParams{Backoff: fixed, MinConnectTimeout: setupTimeout}
		config.DialOptions = []grpc.DialOption{grpc.WithConnectParams(params)}
	}
	return clientv3.New(config)
}

// pace starts requests on schedule, even if earlier ones still wait. The timeout bounds the number in flight.
func pace(running context.Context, perSecond int, result *report, kind string, send func(context.Context, string) error) {
	var inFlight sync.WaitGroup
	began := time.Now()
	for number := 0; perSecond > 0 && running.Err() == nil; number++ {
		key := fmt.Sprint(prefix, number%keys)
		inFlight.Go(func() {
			ctx, cancel := context.WithTimeout(context.Background(), *timeout)
			defer cancel()
			sent := time.Now()
			result.record(kind, sent, send(ctx, key))
		})
		time.Sleep(time.Until(began.Add(time.Duration(number+1) * time.Second / time.Duration(perSecond))))
	}
	inFlight.Wait()
}

// logIn retries until a new client has a token, or the run ends.
func logIn(running context.Context, result *report) {
	for running.Err() == nil {
		sent := time.Now()
		_, err := connect(running, *timeout)
		if running.Err() != nil {
			return
		}
		result.record("login", sent, err)
		if err == nil {
			return
		}
		time.Sleep(loginBackoff)
	}
}

func main() {
	flag.Parse()
	log.SetFlags(log.Ltime | log.Lmicroseconds | log.LUTC)
	if *endpoints == "" {
		log.Fatal("-endpoints is required")
	}
	setup, cancel := context.WithTimeout(context.Background(), setupTimeout)
	defer cancel()
	client := must(connect(context.Background(), setupTimeout))
	revision := must(client.Get(setup, prefix)).Header.Revision
	clients := []*clientv3.Client{client}
	for len(clients) < *spread {
		clients = append(clients, must(connect(context.Background(), setupTimeout)))
	}
	checks := map[string]check{}
	if *withWatch {
		checks["watch"] = startWatch(client, revision)
	}
	if *withLock {
		checks["lock"] = holdLock(setup, client)
	}

	signalled, _ := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
	running, stop := context.WithCancel(signalled)
	defer stop()
	result := newReport()
	put := func(ctx context.Context, key string) error {
		response, err := clients[rand.Intn(len(clients))].Put(ctx, key, strings.Repeat("v", valueBytes))
		if err == nil {
			result.acknowledge(response.Header.Revision)
		}
		return err
	}
	read := func(ctx context.Context, key string) error {
		_, err := clients[rand.Intn(len(clients))].Get(ctx, key)
		return err
	}
	var load, herd sync.WaitGroup
	load.Go(func() { pace(running, *putRate, result, "put", put) })
	load.Go(func() { pace(running, *readRate, result, "read", read) })
	fmt.Println("ready")
	if *logins > 0 {
		for started := 0; started < *logins; started++ {
			herd.Go(func() { logIn(running, result) })
		}
		herd.Wait()
		stop()
	}
	<-running.Done()
	result.endLoad()
	load.Wait()
	for kind, verify := range checks {
		ctx, cancel := context.WithTimeout(context.Background(), *timeout)
		sent := time.Now()
		result.record(kind, sent, verify(ctx, result.revisions))
		cancel()
	}
	result.print()
}
