package main

import (
	"time"

	"github.com/hashicorp/consul/api"
)

const briefly = 200 * time.Millisecond

func lock(client *api.Client) {
	const key = "locks/leader"
	first := must(client.LockKey(key))
	expect(must(first.Lock(nil)) != nil, "a free lock is granted")
	once := must(client.LockOpts(&api.LockOptions{Key: key, LockTryOnce: true, LockWaitTime: briefly}))
	expect(must(once.Lock(nil)) == nil, "a held lock is refused")
	expect(once.Destroy() == api.ErrLockInUse, "a held lock cannot be destroyed")

	granted := make(chan (<-chan struct{}))
	go func() { granted <- must(must(client.LockKey(key)).Lock(nil)) }()
	check(first.Unlock())
	lost := receive(granted, "the released lock")

	pair, _, err := client.KV().Get(key, nil)
	check(err)
	expect(pair.LockIndex == 2, "a released lock goes to the waiting client")
	must(client.Session().Destroy(pair.Session, nil))
	receive(lost, "the holder to notice the end of its session")
}

func semaphore(client *api.Client) {
	contender := func(limit int, once bool) *api.Semaphore {
		return must(client.SemaphoreOpts(&api.SemaphoreOptions{
			Prefix: "locks/workers", Limit: limit, SemaphoreTryOnce: once, SemaphoreWaitTime: briefly,
		}))
	}
	first := contender(2, false)
	second := contender(2, false)
	expect(must(first.Acquire(nil)) != nil && must(second.Acquire(nil)) != nil, "both slots are granted")
	expect(must(contender(2, true).Acquire(nil)) == nil, "a third contender is refused")
	_, err := contender(3, true).Acquire(nil)
	expect(err != nil, "another limit is refused")

	third := contender(2, false)
	granted := make(chan bool)
	go func() { granted <- must(third.Acquire(nil)) != nil }()
	check(first.Release())
	expect(receive(granted, "the released slot"), "a released slot goes to the waiting client")

	check(second.Release())
	check(third.Release())
	check(third.Destroy())
}
