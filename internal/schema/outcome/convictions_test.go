package outcome

import (
	"slices"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// apiCatalog has one service, which only web and cron may call.
type apiCatalog struct{}

func (apiCatalog) Locate(string) (service, revision string, ok bool) { return "", "", false }

func (apiCatalog) Describe(service string) *ServiceInfo {
	if service != "api" {
		return nil
	}
	return &ServiceInfo{Callers: []string{"service/cron", "service/web"}, Revisions: []string{"api-1", "api-2"}}
}

var cartFails = Conviction{Service: "api", Conviction: routing.Conviction{
	Revision: "api-2", Baseline: "api-1", Request: "GET /cart", Status: "500", BaselineStatus: "200",
	Adverse: 15, Comparisons: 16, Rescued: 30, Unrescued: 2, Rehearsed: true, ID: 1 << 60,
}}

// passedOn returns the convictions that the leader decodes from a merger's reports.
func passedOn(t *testing.T, m *Merger) (all []Conviction) {
	m.Flush(func(encoded EncodedReport) {
		var r ServiceReport
		if err := r.Decode(encoded.Service, encoded.Data); err != nil {
			t.Fatal(err)
		}
		all = append(all, r.Convictions...)
	})
	return all
}

func TestConvictions_ArePassedOnOnlyIfValidAndAllowed(t *testing.T) {
	for name, c := range map[string]struct {
		caller   string
		edit     func(*Conviction)
		accepted bool
	}{
		"valid":               {"web", func(*Conviction) {}, true},
		"in another's name":   {"web", func(c *Conviction) { c.Group = "cron" }, true},
		"a denied caller":     {"other", func(*Conviction) {}, false},
		"an unknown service":  {"web", func(c *Conviction) { c.Service = "db" }, false},
		"an unknown revision": {"web", func(c *Conviction) { c.Revision = "api-3" }, false},
		"control characters":  {"web", func(c *Conviction) { c.Request = "GET \x1b[2J" }, false},
		"a long status":       {"web", func(c *Conviction) { c.Status = strings.Repeat("5", 100) }, false},
		"impossible counts":   {"web", func(c *Conviction) { c.Adverse = 17 }, false},
	} {
		m, sent := NewMerger(apiCatalog{}, &Discards{}), cartFails
		c.edit(&sent)
		m.Add(NewStream("service/"+c.caller, c.caller), Report{Sequence: 1, Convictions: []Conviction{sent}})
		var want []Conviction
		if c.accepted {
			want = []Conviction{{"api", c.caller, cartFails.Conviction}}
		}
		if got := passedOn(t, m); !slices.Equal(got, want) || len(passedOn(t, m)) > 0 {
			t.Errorf("%s: got %+v, want %+v, once", name, got, want)
		}
	}
}

func TestConvictions_OfOneCallerLeaveRoomForOthers(t *testing.T) {
	m := NewMerger(apiCatalog{}, &Discards{})
	m.Add(NewStream("service/web", "web"), Report{Sequence: 1, Convictions: slices.Repeat([]Conviction{cartFails}, maxConvictions)})
	m.Add(NewStream("service/cron", "cron"), Report{Sequence: 1, Convictions: []Conviction{cartFails}})
	if got := passedOn(t, m); len(got) != maxGroupConvictions+1 || got[maxGroupConvictions].Group != "cron" {
		t.Errorf("got %+v", got)
	}
}
