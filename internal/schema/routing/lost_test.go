package routing

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/view"
)

// parseRoutes reads routes of the form NAME=ADDRESS,ADDRESS. NAME alone is a tombstone. An HTTPRoute leads to a.
func parseRoutes(text string) (routes []Route) {
	for _, field := range strings.Fields(text) {
		name, addresses, live := strings.Cut(field, "=")
		r := Route{Service: name, Sequence: 1, Deleted: !live}
		if name == "static" {
			r.ViewConcurrency = 1
		}
		for _, a := range strings.FieldsFunc(addresses, func(c rune) bool { return c == ',' }) {
			if port, isPort := strings.CutPrefix(a, ":"); isPort {
				r.TCP.Number, _ = strconv.Atoi(port)
			} else if strings.Contains(name, ".") {
				r.Rules = fmt.Sprintf(`[{"hosts": [%q], "listeners": ["http"], "rules": [{"matches": [{}],
					"backends": [{"service": "a", "weight": 1}]}]}]`, a)
			} else {
				r.Hosts = append(r.Hosts, a)
			}
		}
		routes = append(routes, r)
	}
	return routes
}

func TestLostAddresses(t *testing.T) {
	const change, restore, replace, dayLater = "change", "restore", "replace", "dayLater"
	// want has SERVICE=ADDRESS, then "-" if it is no longer served, then ">SUCCESSOR".
	type step struct{ event, routes, want string }
	for title, tc := range map[string]struct {
		before string
		steps  []step
	}{
		"no restore":              {"a=x static=y httproute.r=z", []step{{change, "a= b=x", ""}}},
		"nothing is lost":         {"a=x,:1 static=y httproute.r=z", []step{{restore, "a=x,:1 static=y httproute.r=z", ""}}},
		"default names":           {"a=a.localhost", []step{{restore, "", ""}}},
		"static service":          {"static=x,:1", []step{{restore, "", "static=:1- static=x-"}, {change, "static=x", "static=:1-"}}},
		"route":                   {"httproute.r=x", []step{{restore, "", "httproute.r=x-"}, {change, "httproute.r=x", ""}}},
		"added name":              {"a=x,y", []step{{restore, "a=x", "a=y-"}, {dayLater, "a=x", ""}}},
		"replaced store":          {"a=x,y", []step{{replace, "a=x", "a=y-"}}},
		"orphan":                  {"a=x", []step{{restore, "", "a=x"}, {dayLater, "", "a=x"}, {change, "a", ""}}},
		"deleted earlier":         {"a=x", []step{{restore, "a", "a=x-"}}},
		"second restore":          {"a=x", []step{{restore, "", "a=x"}, {dayLater, "a=", "a=x-"}, {restore, "", "a=x-"}}},
		"former owner":            {"a= b=x", []step{{restore, "a=x", "b=x->a"}, {change, "a=", "b=x-"}, {change, "a= b=x", ""}}},
		"withheld routes":         {"a= b=x", []step{{restore, "", "b=x"}, {change, "b=", "b=x-"}, {change, "a=x b=", "b=x->a"}}},
		"former port":             {"a= b=:1", []step{{restore, "a=:1", "b=:1->a"}}},
		"former route":            {"b=x", []step{{restore, "httproute.r=x", "b=x>httproute.r"}}},
		"shorter path":            {"b=x/api/v1 c=x", []step{{restore, "b= c=x", "b=x/api/v1->c"}, {change, "b= c=", "b=x/api/v1-"}}},
		"wildcard":                {"b=x.y,w.x.y c=*.y", []step{{restore, "b= c=*.y", "b=w.x.y- b=x.y->c"}}},
		"own wildcard":            {"b=x.y,*.y", []step{{restore, "b=*.y", "b=x.y-"}}},
		"route's wildcard":        {"a=v.x.y b=w.x.y", []step{{restore, "a= b= httproute.r=*.y", "a=v.x.y- b=w.x.y->httproute.r"}}},
		"route on another's name": {"b=x httproute.r=x", []step{{restore, "b=x", "httproute.r=x->b"}}},
		"a shared name":           {"a=x httproute.r=x", []step{{restore, "a=x", "httproute.r=x-"}}},
		"both sharers are lost":   {"a=x httproute.r=x", []step{{restore, "a=", "a=x- httproute.r=x-"}, {change, "a=x", "httproute.r=x-"}}},
	} {
		t.Run(title, func(t *testing.T) {
			var c *TableCache
			v, now := view.Version{Incarnation: "i", Epoch: 1}, time.Unix(1e9, 0)
			for i, s := range append([]step{{change, tc.before, ""}}, tc.steps...) {
				switch v.Counter++; s.event {
				case restore:
					v.Epoch += 1000
				case replace:
					v.Incarnation = "j"
				case dayLater:
					now = now.Add(LostAddressPeriod + time.Second)
				}
				table := NewTable(v, view.Epoch{Incarnation: v.Incarnation, Number: v.Epoch}, parseRoutes(s.routes))
				next, _, err := c.Apply(table.FullDelta(), ApplyOptions{Authenticated: true, Now: now})
				c = RestoreTable(next.Snapshot(), nil)
				var got []string
				for _, a := range c.Losses().Addresses {
					text := a.Service + "=" + a.Address
					if !a.Removed.IsZero() {
						text += "-"
					}
					got = append(got, strings.TrimSuffix(text+">"+a.Successor, ">"))
				}
				if err != nil || strings.Join(got, " ") != s.want {
					t.Fatalf("step %d: got %q, %v; want %q", i, got, err, s.want)
				}
			}
		})
	}
}
