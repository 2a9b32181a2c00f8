// Command client checks a Consul API with HashiCorp's Go client. It is a module of its own, so that Fairlead
// does not depend on that library. The agent at CONSUL_HTTP_ADDR must have a service db with two instances.
// It prints "watching", and exits when one of them has gone.
package main

import (
	"fmt"
	"log"
	"strings"

	"github.com/hashicorp/consul/api"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func list[T any](value T, meta *api.QueryMeta, err error) T {
	if must(meta, err).LastIndex == 0 || !meta.KnownLeader {
		log.Fatalf("bad headers: %+v", meta)
	}
	return value
}

func main() {
	c := must(api.NewClient(api.DefaultConfig()))
	dc := must(c.Catalog().Datacenters())[0]
	q := &api.QueryOptions{Datacenter: dc, AllowStale: true, UseCache: true}
	fmt.Println("agent", dc, must(c.Agent().NodeName()), must(c.Status().Leader()) == must(c.Status().Peers())[0])
	fmt.Println("tags", list(c.Catalog().Services(q))["db"])
	fmt.Println("counts", len(list(c.Catalog().Nodes(q))), len(list(c.Catalog().Service("db", "sql", q))),
		len(list(c.Health().Checks("db", q))), len(list(c.Health().State(api.HealthAny, q))), len(list(c.Health().Service("none", "", true, q))))
	_, _, err := c.KV().Get("key", nil)
	fmt.Println("kv", err)

	for q = new(api.QueryOptions); ; {
		entries, meta, err := c.Health().Service("db", "", true, q)
		var addresses []string
		for _, e := range must(entries, err) {
			addresses = append(addresses, fmt.Sprint(e.Service.Address, ":", e.Service.Port, "=", e.Checks.AggregatedStatus()))
		}
		if len(entries) < 2 {
			fmt.Println("left", strings.Join(addresses, " "))
			return
		}
		fmt.Println("watching", strings.Join(addresses, " "))
		q.WaitIndex = meta.LastIndex
	}
}
