package rules_test

import (
	"net/http"
	"slices"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

func mirroringSet() *rules.Set {
	set := func(name string) rules.Edits {
		return rules.Edits{Request: rules.HeaderEdit{Set: []rules.Header{{Name: name, Value: "1"}}}}
	}
	return &rules.Set{Name: "httproute.shop", Rules: []rules.Rule{{
		Matches: []rules.Match{{}}, Edits: set("Of-Rule"),
		Backends: []rules.Backend{{Service: "shop", Weight: 1, Edits: set("Of-Backend")}},
		Mirrors: []rules.Mirror{
			{Backend: rules.Backend{Service: "all"}, Share: 1},
			{Backend: rules.Backend{Service: "half"}, Share: 0.5},
			{Backend: rules.Backend{Service: "none"}},
		},
	}}}
}

func TestMirror_GetsItsShareWithOnlyTheEditsOfTheRule(t *testing.T) {
	sets, err := rules.Decode(rules.Encode(mirroringSet()))
	if err != nil {
		t.Fatal(err)
	}
	d := rules.NewTable(sets).Decide(&rules.Request{Path: "/"}, 0)
	for random, want := range map[float64]int{0: 2, 0.499: 2, 0.5: 1, 0.999: 1} {
		if got := d.DrawMirrors(func() float64 { return random }); len(got) != want || got[0].Service != "all" {
			t.Errorf("%v draws %v, want %d", random, got, want)
		}
	}
	h := http.Header{}
	if d.EditCopy(h); len(h) != 1 || h.Get("Of-Rule") == "" {
		t.Errorf("the copy has %v", h)
	}
}

func TestMirror_IsAReferenceThatEndsWithItsService(t *testing.T) {
	s := mirroringSet()
	if !s.Forget("half") || !slices.Equal(s.References(), []string{"all", "none", "shop"}) {
		t.Errorf("the set still names %v", s.References())
	}
}

func TestProtections_Imply(t *testing.T) {
	a, b := &rules.Protection{}, &rules.Protection{}
	both := rules.Protections{{Protection: a, Only: rules.Password | rules.Addresses}, {Protection: b, Only: rules.Password}}
	for name, c := range map[string]struct {
		other rules.Protections
		want  bool
	}{
		"nothing":                         {nil, true},
		"the same":                        {both, true},
		"a part":                          {rules.Protections{{Protection: a, Only: rules.Addresses}}, true},
		"another control":                 {rules.Protections{{Protection: b, Only: rules.Addresses}}, false},
		"another protection":              {rules.Protections{{Protection: &rules.Protection{}, Only: rules.Addresses}}, false},
		"a password that was not checked": {both[1:], false},
	} {
		if got := both.Imply(c.other); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}
