package gateway

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// Each iteration restarts one instance, which takes an exit, an offer and two views. The heap excludes the views.
func BenchmarkRestart_Among60000IdleInstances(b *testing.B) {
	const services, size = 60, 1000
	rt, views := newRequestRouter(noViews{}, ""), make([][2]*view.Service, services)
	table := &appliedTable{Table: &routing.Table{}}
	for s := range views {
		v := &view.Service{Name: fmt.Sprint("service-", s)}
		for i := range size {
			id := fmt.Sprintf("%013d%013d", s, i)
			v.Endpoints = append(v.Endpoints, view.Endpoint{ID: id, Revision: v.Name + "-00001", Weight: view.FullWeight})
		}
		withdrawn := *v
		withdrawn.Endpoints = slices.Clone(v.Endpoints)
		withdrawn.Endpoints[0].Weight = 0
		views[s] = [2]*view.Service{v, &withdrawn}
	}
	offer := func(v *view.Service, i int) {
		e := v.Endpoints[i]
		err := rt.applyOffer(rt.ensureHost("h"), &pb.InstanceOffer{
			Instance: strings.Clone(e.ID), Service: v.Name, Group: e.Revision, Revision: strings.Clone(e.Revision),
			RevisionUid: strings.Repeat("u", 26), Slot: fmt.Sprint(e.Revision, ".", i), Address: fmt.Sprint("127.0.0.1:", i), Grant: 1,
		})
		if err != nil {
			b.Fatal(err)
		}
	}
	heap := func() float64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return float64(m.HeapAlloc)
	}
	before := heap()
	for _, v := range views {
		revision := v[0].Endpoints[0].Revision
		split := routing.Split{Percent: 100, Group: revision, Allowed: []string{revision}}
		rt.applyRouteLocked(table, routing.Route{Service: v[0].Name, Splits: []routing.Split{split}})
		for i := range size {
			offer(v[0], i)
		}
		rt.applyView(v[0])
	}
	perInstance := (heap() - before) / (services * size)
	for b.Loop() {
		v := views[rand.IntN(services)]
		rt.removeInstance(rt.ensureHost("h"), v[0].Endpoints[0].ID)
		rt.applyView(v[1])
		offer(v[0], 0)
		rt.applyView(v[0])
	}
	b.ReportMetric(perInstance, "B/instance")
}
