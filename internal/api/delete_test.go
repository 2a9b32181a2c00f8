package api

import (
	"strings"
	"testing"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

func (w *fixture) delete(name string) (int32, error) {
	r, err := w.services.DeleteService(w.ctx, &fairleadv1.DeleteServiceRequest{Service: name})
	if err != nil {
		return 0, err
	}
	return r.GetGeneration(), nil
}

func (w *fixture) deleteRevision(name string) error {
	_, err := w.services.DeleteRevision(w.ctx, &fairleadv1.DeleteRevisionRequest{Service: "hello", Revision: name})
	return err
}

func TestDelete_OrphanedServiceGetsTombstone(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.gateways = []routing.GatewayState{{Name: "gw", Orphaned: []string{"lost"}, Rejected: map[string]string{"lost": routing.ReasonOrphaned + "absent without a tombstone", "bad": "no such group"}}}
		_, err := w.delete("bad")
		wantError(t, err, errcode.NotFound, `" not found`)
		_, err = w.services.GetStatus(w.ctx, &fairleadv1.GetStatusRequest{Service: "lost"})
		wantError(t, err, errcode.NotFound, `service "lost" is not in the store, but gateway gw still serves it`)
		if hint := errcode.HintOf(errcode.FromConnect(err)); !strings.Contains(hint, "fairlead delete lost") {
			t.Errorf("the hint is %q", hint)
		}
		generation, err := w.delete("lost")
		if err != nil || generation != 1 {
			t.Fatalf("generation %d, %v", generation, err)
		}
		d, _, found, err := records.Get(w.ctx, w.st, service.KindDesired, "lost")
		if err != nil || !found || !d.Deleted || d.Generation != 1 || d.By != "ann" {
			t.Errorf("%+v, %v", d, err)
		}
		if generation, err = w.delete("lost"); err != nil || generation != 1 {
			t.Errorf("again: generation %d, %v", generation, err)
		}
	})
}

func TestDeleteRevision_RejectedWhileReferenced(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		edit   func(w *fixture, c *service.Catalog, r *service.Revision)
		reason string
	}{
		"traffic": {reason: "it receives 90% of the traffic", edit: func(_ *fixture, c *service.Catalog, _ *service.Revision) {
			c.Traffic = []service.TrafficShare{{Revision: "hello-00001", Percent: 90}, {Revision: "hello-00002", Percent: 10}}
		}},
		"a tag": {reason: "tag old points to it", edit: func(_ *fixture, c *service.Catalog, _ *service.Revision) {
			c.Traffic = append(c.Traffic, service.TrafficShare{Revision: "hello-00001", Tag: "old"})
		}},
		"the latest": {reason: "it is the latest", edit: func(_ *fixture, c *service.Catalog, _ *service.Revision) { c.Latest = "hello-00001" }},
		"warm":       {reason: "kept warm for rollback until", edit: func(_ *fixture, c *service.Catalog, _ *service.Revision) { c.Warm = "hello-00001" }},
		"instances":  {reason: "have not been stopped", edit: func(_ *fixture, _ *service.Catalog, r *service.Revision) { r.Slots = []service.Slot{{ID: "x"}} }},
		"its deploy": {reason: "its deploy is in progress", edit: func(w *fixture, _ *service.Catalog, _ *service.Revision) {
			r := sagaRecord(2, saga.Waiting)
			r.ID = "hello.deploy.1"
			w.put(service.KindSaga.Name, r.ID, r)
		}},
		"a gateway": {reason: "gateway gw may still route to it", edit: func(w *fixture, _ *service.Catalog, _ *service.Revision) {
			w.put(service.KindGateway.Name, "gw", service.Gateway{Name: "gw"})
			route := func(revision string) routing.Route {
				return routing.Route{Service: "hello", Splits: []routing.Split{{Revision: revision, Percent: 100, Group: revision, Allowed: []string{revision}}}}
			}
			w.put(service.KindRoutes.Name, "hello", service.Routes{Service: "hello", Current: route("hello-00002"), Earlier: []service.PublishedRoute{{Sequence: 1, Route: route("hello-00001")}}})
		}},
		"number would be reused": {reason: "would be reused", edit: func(_ *fixture, c *service.Catalog, _ *service.Revision) { c.LastRevision = 0 }},
	} {
		t.Run(name, func(t *testing.T) {
			eachStore(t, func(t *testing.T, w *fixture) {
				w.seedTwoRevisions()
				cat := service.Catalog{Service: "hello", LastRevision: 2, Latest: "hello-00002", Traffic: []service.TrafficShare{{Revision: "hello-00002", Percent: 100}}}
				r := service.Revision{Name: "hello-00001", Service: "hello", Number: 1, State: service.RevisionRetired}
				c.edit(w, &cat, &r)
				w.put(service.KindCatalog.Name, "hello", cat)
				w.put(service.KindRevision.Name, "hello-00001", r)
				before := w.dumpStore()
				wantError(t, w.deleteRevision("hello-00001"), errcode.Conflict, c.reason)
				if w.dumpStore() != before {
					t.Error("a rejected request changed the store")
				}
			})
		})
	}
}

func TestDeleteRevision_KeepsFailedDesiredRevision(t *testing.T) {
	t.Parallel()
	w := newFixture(t, sqliteStore(t))
	w.seedTwoRevisions()
	template := templatepb.TemplateFromProto(w.desiredState().GetTemplate())
	w.put(service.KindCatalog.Name, "hello", service.Catalog{Service: "hello", LastRevision: 3, Latest: "hello-00001"})
	w.put(service.KindRevision.Name, "hello-00002", service.Revision{Name: "hello-00002", Service: "hello", Number: 2, State: service.RevisionFailed, Digest: template.Digest(w.st.Incarnation())})
	wantError(t, w.deleteRevision("hello-00002"), errcode.Conflict, "would be deployed again")
}

func TestDeleteRevision_RemovesUnreferenced(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.seedTwoRevisions()
		w.put(service.KindCatalog.Name, "hello", service.Catalog{Service: "hello", LastRevision: 2, Latest: "hello-00002"})
		w.put(service.KindRevision.Name, "hello-00001", service.Revision{Name: "hello-00001", Service: "hello", Number: 1, State: service.RevisionRetired})
		wantError(t, w.deleteRevision("hello-00007"), errcode.NotFound, "no revision")
		if err := w.deleteRevision("hello-00001"); err != nil {
			t.Fatal(err)
		}
		all, err := w.api.deps.state.Revisions(w.ctx, "hello")
		if err != nil || len(all) != 1 || !strings.Contains(w.history(), "revision hello-00001 deleted by ann") {
			t.Errorf("%d revisions, %v; history\n%s", len(all), err, w.history())
		}
	})
}
