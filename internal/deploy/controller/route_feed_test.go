package controller_test

import (
	"encoding/json"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/store"
)

const unknownRevisionRoutes = `{"service":"hello","plan":{"service":"hello","hosts":["hello.localhost"],"splits":[{"revision":"hello-00009","percent":100,"group":"hello-00009","allowed":["hello-00009"]}]}}`

// corruptRoutes overwrites the routes of hello, or deletes them if body is empty.
func (r *fixture) corruptRoutes(body string) {
	r.t.Helper()
	k := store.Key{Kind: service.KindRoutes.Name, Name: "hello"}
	doc, err := r.store.Get(r.t.Context(), k)
	if err != nil {
		r.t.Fatal(err)
	}
	if body != "" {
		r.putRaw(k, doc.Version, []byte(body))
		return
	}
	if _, err := r.store.Apply(r.t.Context(), store.Transaction{ID: "corrupt", Writes: []store.Write{{Key: k, Expect: doc.Version, Delete: true}}}); err != nil {
		r.t.Fatal(err)
	}
}

// deployTwiceAndStop deploys two revisions, keeps the first warm and stops the controller. It returns
// the first revision's routes.
func (r *fixture) deployTwiceAndStop() (previous string) {
	r.t.Helper()
	c := r.start(options{warm: time.Hour})
	r.deploy("hello", "one")
	r.awaitServing(10*time.Second, "hello", "hello-00001")
	routes, _ := get[service.Routes](r, service.KindRoutes.Name, "hello")
	b, err := json.Marshal(routes)
	if err != nil {
		r.t.Fatal(err)
	}
	r.deploy("hello", "two")
	r.awaitServing(10*time.Second, "hello", "hello-00002")
	c.stop()
	return string(b)
}

// forgetHost makes the host unknown to the next leader.
func (r *fixture) forgetHost(host string) {
	r.hosts.Disconnect(host)
	r.hosts.Forget(host)
}

// offerRecorder records the revision of hello in each offered route table.
type offerRecorder struct {
	controller.Gateways
	mu  sync.Mutex
	all []string
}

func (o *offerRecorder) Offer(t *routing.Table) {
	to := "nowhere"
	r, _ := t.Route("hello")
	if splits := slices.DeleteFunc(slices.Clone(r.Splits), func(s routing.Split) bool { return s.Role().Replaced() }); len(splits) == 1 {
		to = splits[0].Revision
	}
	o.mu.Lock()
	o.all = append(o.all, to)
	o.mu.Unlock()
	o.Gateways.Offer(t)
}

func (o *offerRecorder) options() options {
	return options{warm: time.Hour, edit: func(c *controller.Config) { o.Gateways, c.Gateways = c.Gateways, o }}
}

func TestRouteFeed_WithholdsUnverifiedRoutes(t *testing.T) {
	for name, body := range map[string]string{"edited": unknownRevisionRoutes, "emptied": `{}`, "removed": "", "stale": "previous"} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 1, func(r *fixture) {
				previous := r.deployTwiceAndStop()
				if body == "previous" {
					body = previous
				}
				r.corruptRoutes(body)
				r.forgetHost("a")
				r.forgetHost("b")
				var o offerRecorder
				r.start(o.options())
				time.Sleep(3 * time.Second) // the hosts reconnect late
				r.hosts.Connect("a")
				r.hosts.Connect("b")
				r.awaitServing(10*time.Second, "hello", "hello-00002")
				for _, to := range o.all {
					if to != "hello-00002" {
						t.Errorf("offered revisions = %q, want only hello-00002", o.all)
						break
					}
				}
			})
		})
	}
}

func TestRouteFeed_UnverifiedRoutesDoNotBlockOthers(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		previous := r.deployTwiceAndStop()
		at := r.live("hello-00002")[0].Host
		r.corruptRoutes(previous)
		r.forgetHost(at)
		var o offerRecorder
		r.start(o.options())
		time.Sleep(4 * time.Second)
		if len(o.all) > 0 {
			t.Errorf("offered revisions = %q, want none", o.all)
		}
		r.deploy("other", "one")
		r.awaitServing(10*time.Second, "other", "other-00001")
	})
}
