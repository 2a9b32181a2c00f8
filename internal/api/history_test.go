package api

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/store"
)

func TestHistory_RecordsContractChanges(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
		ramp, half := int32(120), int32(4)
		for _, c := range []*fairleadv1.HealthContract{{Ramp: &ramp}, {Ramp: &ramp, HalfLife: &half}} {
			if err := w.set("hello", &fairleadv1.ServiceSettings{Health: c}); err != nil {
				t.Fatal(err)
			}
		}
		tooShort := int32(1)
		if err := w.set("hello", &fairleadv1.ServiceSettings{Health: &fairleadv1.HealthContract{Ramp: &tooShort}}); err == nil {
			t.Error("a dangerous contract was accepted")
		}
		resp, err := w.discovery.ListTransitions(w.ctx, &fairleadv1.ListTransitionsRequest{Service: "hello"})
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, p := range resp.GetPolicies() {
			got = append(got, fmt.Sprint(p.GetAuthor(), " ", p.GetKind(), " ", fieldChanges(p)))
		}
		if s := strings.Join(got, "\n"); s != "ann contract [ramp 60 → 120]\nann contract [halfLife 5 → 4]" {
			t.Errorf("the history is\n%s", s)
		}
	})
}

func TestHistory_MergesStoreAndArchive(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
		var docs []history.ArchivedDocument
		at := time.Now().Add(-time.Hour)
		for i := range 10 {
			r := history.Record{
				Service: "hello", Instance: fmt.Sprint("i", i), At: at.Add(time.Duration(i) * time.Second), Tick: int64(i), To: eligibility.Eligible, Registration: registry.Instance{NumericID: uint32(i + 1)},
			}
			name := fmt.Sprintf("hello.%012d.%d", r.Tick, r.Registration.NumericID)
			w.put(history.KindTransition.Name, name, r)
			if i < 7 {
				d, err := w.st.Get(w.ctx, store.Key{Kind: history.KindTransition.Name, Name: name})
				if err != nil {
					t.Fatal(err)
				}
				docs = append(docs, history.ArchivedDocument{Kind: d.Kind, Name: d.Name, At: r.At, Body: d.Body})
				w.erase(history.KindTransition.Name, name)
			}
		}
		if err := history.NewArchive(w.bucket).Write(context.Background(), "hello", docs, time.Now()); err != nil {
			t.Fatal(err)
		}
		list := func(limit int32, instance string) (names string, incomplete string) {
			resp, err := w.discovery.ListTransitions(w.ctx, &fairleadv1.ListTransitionsRequest{Service: "hello", Instance: instance, Limit: limit})
			if err != nil {
				t.Fatal(err)
			}
			for _, x := range resp.GetTransitions() {
				names += x.GetInstance()
			}
			return names, resp.GetIncompleteReason()
		}
		for _, c := range []struct {
			limit    int32
			instance string
			want     string
		}{{0, "", "i0i1i2i3i4i5i6i7i8i9"}, {2, "", "i8i9"}, {5, "", "i5i6i7i8i9"}, {1, "i3", "i3"}} {
			if got, incomplete := list(c.limit, c.instance); got != c.want || incomplete != "" {
				t.Errorf("limit %d, instance %q: %s %s", c.limit, c.instance, got, incomplete)
			}
		}
		w.bucket.mu.Lock()
		for name := range w.bucket.blobs {
			w.bucket.blobs[name] = blob{body: []byte("damaged")}
		}
		w.bucket.mu.Unlock()
		if got, incomplete := list(0, ""); got != "i7i8i9" || !strings.Contains(incomplete, "cannot read archived history") {
			t.Errorf("corrupt archive: %s %s", got, incomplete)
		}
		if got, incomplete := list(2, ""); got != "i8i9" || incomplete != "" {
			t.Errorf("query that does not need the archive: %s %s", got, incomplete)
		}
	})
}
