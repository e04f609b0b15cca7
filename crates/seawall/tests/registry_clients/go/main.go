// Uses the registry on its default port through HashiCorp's client, and panics at the first surprise.
package main

import (
	"fmt"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"
)

// Only catches a hang.
const timeout = time.Minute

func main() {
	client := must(api.NewClient(api.DefaultConfig()))
	watchPlans(client)
	lock(client)
	semaphore(client)
	keys(client)
}

// Go's HTTP client follows redirects and decompresses by itself.
func keys(client *api.Client) {
	value := strings.Repeat("x", 100_000)
	must(client.KV().Put(&api.KVPair{Key: "app/large", Value: []byte(value)}, nil))
	for _, key := range []string{"app/large", "app//large"} {
		pair, _, err := client.KV().Get(key, nil)
		check(err)
		expect(pair != nil && string(pair.Value) == value, key+" is read")
	}
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func expect(holds bool, what string) {
	if !holds {
		panic("not true: " + what)
	}
	fmt.Println("  " + what)
}

func receive[T any](channel <-chan T, what string) T {
	select {
	case value := <-channel:
		return value
	case <-time.After(timeout):
		panic("timed out waiting for " + what)
	}
}
