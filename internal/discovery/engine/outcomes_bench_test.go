package engine

import (
	"fmt"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/control/table/tabletest"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

// BenchmarkOutcomesByIdentity measures looking up 60,000 instances by ID in reports of 20 rows.
func BenchmarkOutcomesByIdentity(b *testing.B) {
	const instances, perBatch = 60_000, 20
	st := memory.Open(memory.Options{})
	defer st.Close()
	p := New(Config{Publisher: noopPublisher{}, Acks: noopPublisher{}, Store: st, Bucket: &fakeBucket{objects: map[string][]byte{}}, Sources: onlyHosts(&fakeHost{changed: make(chan struct{})})})
	t := p.startTerm(b.Context(), &fakeLeader{store: tabletest.Open(b, st), number: 1})
	p.setLeaderState(t)
	ids := make([]string, instances)
	for i := range ids {
		ids[i] = fmt.Sprintf("01M8N67BYMY78NVWWS0%07d", i)
		x, _ := t.reg.Put(registry.Instance{ID: ids[i], Service: fmt.Sprint("s", i%450), Address: "127.0.0.1:1", Listening: true})
		t.updateInstance(x)
	}
	reporters := make([]*ClientReceiver, instances)
	seen := make([][]outcome.Observation, len(reporters))
	for i := range reporters {
		reporters[i] = p.NewClientReceiver(fmt.Sprint("caller/", i))
		for k := range perBatch {
			seen[i] = append(seen[i], outcome.Observation{Instance: ids[(i*7919+k*450)%instances], OK: 10})
		}
	}
	n := 0
	report := func() {
		i := n % len(reporters)
		n++
		reporters[i].Submit(uint64(n), seen[i])
		if i == len(reporters)-1 {
			t.ingest.EndTick()
		}
	}
	for range reporters { // warm up each reporter
		report()
	}
	for b.Loop() {
		report()
	}
	b.ReportMetric(float64(b.N)*perBatch/b.Elapsed().Seconds(), "rows/s")
}
