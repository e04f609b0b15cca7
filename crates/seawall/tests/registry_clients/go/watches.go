package main

import (
	"encoding/json"
	"strings"

	"github.com/hashicorp/consul/api"
	"github.com/hashicorp/consul/api/watch"
)

type parameters = map[string]any

// Each plan delivers a first result without the name, and after the change one with it.
func watchPlans(client *api.Client) {
	put := func(name string) {
		must(client.KV().Put(&api.KVPair{Key: name}, nil))
	}
	register := func(name string) {
		ttl := &api.AgentServiceCheck{TTL: "10m"}
		check(client.Agent().ServiceRegister(&api.AgentServiceRegistration{Name: name, Check: ttl}))
	}
	setStatus := func(status string) func(string) {
		return func(name string) { check(client.Agent().UpdateTTL("service:"+name, "", status)) }
	}
	addNode := func(name string) {
		must(client.Catalog().Register(&api.CatalogRegistration{Node: name, Address: "127.0.0.2"}, nil))
	}
	fire := func(name string) {
		_, _, err := client.Event().Fire(&api.UserEvent{Name: name}, nil)
		check(err)
	}

	follow(parameters{"type": "key", "key": "limit"}, "limit", put)
	follow(parameters{"type": "keyprefix", "prefix": "flags/"}, "flags/new", put)
	follow(parameters{"type": "services"}, "shop", register)
	follow(parameters{"type": "service", "service": "shop", "passingonly": true}, "shop", setStatus("passing"))
	follow(parameters{"type": "checks", "state": "warning"}, "shop", setStatus("warning"))
	follow(parameters{"type": "nodes"}, "database", addNode)
	follow(parameters{"type": "event", "name": "deploy"}, "deploy", fire)
}

func follow(definition parameters, name string, change func(string)) {
	plan := must(watch.Parse(definition))
	hasName := make(chan bool)
	plan.Handler = func(_ uint64, result any) {
		hasName <- strings.Contains(string(must(json.Marshal(result))), name)
	}
	go func() { check(plan.Run(api.DefaultConfig().Address)) }()
	defer plan.Stop()

	before := receive(hasName, plan.Type)
	change(name)
	expect(!before && receive(hasName, plan.Type), "the watch plan "+plan.Type+" delivers a change")
}
