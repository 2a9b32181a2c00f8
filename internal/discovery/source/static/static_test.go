package static

import (
	"testing"
	"testing/synctest"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/control/table/tabletest"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/sourcetest"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

func TestConformance(t *testing.T) {
	sourcetest.Run(t, func(t *testing.T) sourcetest.Fixture {
		db := tabletest.Open(t, memory.Open(memory.Options{}))
		put := func(doc any) {
			var tx records.Tx
			records.Overwrite(&tx, kind.Of[any]{Name: Kind.Name}, "web", doc)
			if err := tx.Commit(t.Context(), db); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
		}
		return sourcetest.Fixture{
			Source: Source{Tables: db},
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
