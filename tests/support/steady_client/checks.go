package main

import (
	"context"
	"errors"
	"fmt"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const (
	lockTTLSeconds = 15
	lastKey        = prefix + "last"
)

// A check runs after the load, and receives the revisions of the acknowledged puts.
type check func(ctx context.Context, acknowledged []int64) error

// startWatch opens one watch after a revision. Only etcd's client resumes it, so a cancellation fails the check.
func startWatch(client *clientv3.Client, revision int64) check {
	// Kubernetes also requires a leader for its watches.
	watching := clientv3.WithRequireLeader(context.Background())
	responses := client.Watch(watching, prefix, clientv3.WithPrefix(), clientv3.WithRev(revision+1))
	seen, outcome := map[int64]bool{}, make(chan error, 1)
	go func() { outcome <- receive(responses, seen) }()
	return func(ctx context.Context, acknowledged []int64) error {
		if _, err := client.Put(ctx, lastKey, ""); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return errors.New("the last event did not arrive")
		case err := <-outcome:
			if err != nil {
				return err
			}
		}
		for _, revision := range acknowledged {
			if !seen[revision] {
				return fmt.Errorf("revision %d is missing", revision)
			}
		}
		return nil
	}
}

// receive records the revisions of all events before that of lastKey.
func receive(responses clientv3.WatchChan, seen map[int64]bool) error {
	var previous int64
	for response := range responses {
		if err := response.Err(); err != nil {
			return err
		}
		for _, event := range response.Events {
			if event.Kv.ModRevision <= previous {
				return fmt.Errorf("revision %d arrived after %d", event.Kv.ModRevision, previous)
			}
			if string(event.Kv.Key) == lastKey {
				return nil
			}
			previous = event.Kv.ModRevision
			seen[previous] = true
		}
	}
	return errors.New("the watch was closed")
}

// holdLock acquires a lock. Its check passes if both the client and the cluster still consider the lock held.
func holdLock(setup context.Context, client *clientv3.Client) check {
	session := must(concurrency.NewSession(client, concurrency.WithTTL(lockTTLSeconds)))
	lock := concurrency.NewMutex(session, "steady/lock")
	must(lock, lock.Lock(setup))
	return func(ctx context.Context, _ []int64) error {
		select {
		case <-session.Done():
			return errors.New("the session has expired")
		default:
		}
		response, err := client.Txn(ctx).If(lock.IsOwner()).Commit()
		if err != nil {
			return err
		}
		if !response.Succeeded {
			return errors.New("the lock's key is gone")
		}
		return session.Close()
	}
}
