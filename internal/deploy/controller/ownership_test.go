package controller_test

import (
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/store"
)

func TestDelete_ReleasesServiceName(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.put(store.Key{Kind: ownership.Kind.Name, Name: "hello"}, 0,
			ownership.Record{Service: "hello", Source: ownership.Host})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.write("hello", func(d *service.Desired) { d.Deleted = true })
		r.within(time.Minute, "the name is released", func() bool {
			_, owned := get[ownership.Record](r, ownership.Kind.Name, "hello")
			return !owned
		})
		if _, found := get[service.Desired](r, service.KindDesired.Name, "hello"); found {
			t.Error("the name was released before the tombstone was deleted")
		}
	})
}
