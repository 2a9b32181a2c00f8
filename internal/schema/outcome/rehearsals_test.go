package outcome

import (
	"slices"
	"testing"
)

func TestRehearsals_ArePassedOnOnceAndOnlyIfAllowed(t *testing.T) {
	finished := Rehearsal{Service: "api", Revision: "api-2", Group: "cron", Finished: true}
	sent := []Rehearsal{finished, finished, {Service: "api", Revision: "api-3"}, {Service: "db", Revision: "db-1"}}
	m := NewMerger(apiCatalog{}, &Discards{})
	for _, caller := range []string{"web", "other"} {
		m.Add(NewStream("service/"+caller, caller), Report{Sequence: 1, Rehearsals: sent})
	}
	var got []Rehearsal
	m.Flush(func(encoded EncodedReport) {
		var r ServiceReport
		if err := r.Decode(encoded.Service, encoded.Data); err != nil {
			t.Fatal(err)
		}
		got = append(got, r.Rehearsals...)
	})
	if want := []Rehearsal{{Service: "api", Revision: "api-2", Group: "web", Finished: true}}; !slices.Equal(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
