// Uses the graph through go-redis. The argument is the RESP port.
package main

import (
	"context"
	"fmt"
	"os"

	"github.com/redis/go-redis/v9"
)

var ctx = context.Background()

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func expect[T comparable](what string, actual, expected T) {
	if actual != expected {
		panic(fmt.Sprintf("%s: got %v, expected %v", what, actual, expected))
	}
}

func pipeline(client *redis.Client, user int64) {
	pipe := client.Pipeline()
	pipe.Do(ctx, "ASSOC.ADD", user, "follows", 5)
	count := pipe.Do(ctx, "ASSOC.COUNT", user, "follows")
	must(pipe.Exec(ctx))

	expect("a read after a write", must(count.Int()), 1)
	expect("a missing object", client.Do(ctx, "OBJ.GET", 5).Err(), error(redis.Nil))
}

func commit(client *redis.Client, user int64) {
	pipe := client.TxPipeline()
	post := pipe.Do(ctx, "OBJ.ADD", "post", "FIELDS", "text", "Hello")
	pipe.Do(ctx, "ASSOC.ADD", user, "authored", "$1")
	must(pipe.Exec(ctx))

	authors := must(client.Do(ctx, "ASSOC.RANGE", must(post.Int64()), "authored_by", 0, 1).Int64Slice())
	expect("the author", authors[0], user)
}

func abort(client *redis.Client, user int64, code string, failing ...any) {
	pipe := client.TxPipeline()
	like := pipe.Do(ctx, "ASSOC.ADD", user, "likes", 5)
	pipe.Do(ctx, failing...)
	_, err := pipe.Exec(ctx)

	expect(fmt.Sprint(err, " is ", code), redis.HasErrorPrefix(err, code), true)
	expect("the undone write has an error", like.Err() != nil, true)
	expect("likes", must(client.Do(ctx, "ASSOC.COUNT", user, "likes").Int()), 0)
}

func watch(client *redis.Client, user int64, hasRival bool) error {
	return client.Watch(ctx, func(tx *redis.Tx) error {
		if hasRival {
			must(client.Do(ctx, "OBJ.INCRBY", user, "created", 1).Int())
		}
		pipe := tx.TxPipeline()
		pipe.Do(ctx, "OBJ.INCRBY", user, "created", 10)
		_, err := pipe.Exec(ctx)
		return err
	}, fmt.Sprint(user))
}

func main() {
	// 0 is the default, RESP3.
	for _, protocol := range []int{0, 2} {
		client := redis.NewClient(&redis.Options{Addr: "127.0.0.1:" + os.Args[1], Protocol: protocol})
		user := must(client.Do(ctx, "OBJ.ADD", "user", "FIELDS", "name", "Ann").Int64())

		pipeline(client, user)
		commit(client, user)
		abort(client, user, "RANGE", "OBJ.INCRBY", user, "created", -1, "MIN", 0)
		abort(client, user, "EXECABORT", "NOSUCH")

		expect("a changed object", watch(client, user, true), error(redis.TxFailedErr))
		expect("an unchanged object", watch(client, user, false), nil)
		expect("the total", must(client.Do(ctx, "OBJ.INCRBY", user, "created", 100).Int()), 111)
	}
}
