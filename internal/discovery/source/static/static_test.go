package static

import (
	"encoding/json"
	"fmt"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/discovery/source/sourcetest"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/store/memory"
)

func TestConformance(t *testing.T) {
	sourcetest.Run(t, func(t *testing.T) sourcetest.Fixture {
		st := memory.Open(memory.Options{})
		t.Cleanup(func() { st.Close() })
		var sequence uint64
		put := func(doc any) {
			body, err := json.Marshal(doc)
			if err != nil {
				t.Fatal(err)
			}
			sequence++
			writes := []store.Write{{Key: store.Key{Kind: Kind.Name, Name: "web"}, Unconditional: true, Body: body}}
			if _, err := st.Apply(t.Context(), store.Transaction{ID: fmt.Sprint(sequence), Writes: writes}); err != nil {
				t.Fatal(err)
			}
		}
		return sourcetest.Fixture{
			Source: Source{Store: st, Sequence: func(...string) uint64 { return sequence }},
			Break:  func() { put("corrupt") },
			Set: func(addresses ...string) {
				s := Service{Service: "web"}
				for _, a := range addresses {
					s.Endpoints = append(s.Endpoints, Endpoint{ID: a, Address: a})
				}
				put(s)
			},
		}
	})
}
