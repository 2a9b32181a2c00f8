package lease

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/sourcetest"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

func TestConformance(t *testing.T) {
	sourcetest.Run(t, func(t *testing.T) sourcetest.Fixture {
		s, ids := New(Config{}), map[string]string{}
		return sourcetest.Fixture{
			Source: s,
			Break:  func() {}, // only Set renews, so all leases expire together
			Set: func(addresses ...string) {
				var err error
				for _, a := range addresses {
					if ids[a] == "" {
						if ids[a], err = s.Register(t.Context(), Registration{Service: "web", Address: a, Registrant: "ann"}); err != nil {
							t.Fatal(err)
						}
					}
				}
				for a, id := range ids {
					if slices.Contains(addresses, a) {
						err = s.Renew("ann", id, fleet.SelfReport{})
					} else {
						err = s.Deregister("ann", id)
						delete(ids, a)
					}
					if err != nil {
						t.Fatal(err)
					}
				}
			},
		}
	})
}

func TestRegister_FailedWriteLeavesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := New(Config{})
		l := sourcetest.NewHarness(t, s)
		r := Registration{Service: "web", Address: "10.0.0.1:80", Registrant: "ann"}
		canceled, cancel := context.WithCancel(t.Context())
		cancel()
		if _, err := s.Register(canceled, r); errcode.CodeOf(err) != errcode.Unavailable {
			t.Fatalf("Register = %v, want Unavailable", err)
		}
		l.Expect()
		if _, err := s.Register(t.Context(), r); err != nil {
			t.Fatal(err)
		}
		l.Expect(r.Address)
	})
}
