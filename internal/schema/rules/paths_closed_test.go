package rules

import "testing"

func TestPaths_Closes(t *testing.T) {
	t.Parallel()
	password := &Protection{Users: map[string]string{"ada": "hash"}}
	admin := Path{Path: "/admin"}
	for name, tc := range map[string]struct {
		paths Paths
		part  Path
		want  bool
	}{
		"no entries":                {nil, admin, false},
		"the same path":             {Paths{{Path: "/admin", Protection: password}}, admin, true},
		"the whole service":         {Paths{{Path: "/", Protection: password}}, admin, true},
		"only below it":             {Paths{{Path: "/admin/users", Protection: password}}, admin, false},
		"a shorter name":            {Paths{{Path: "/ad", Protection: password}}, admin, false},
		"only the path itself":      {Paths{{Path: "/admin", Exact: true, Protection: password}}, admin, false},
		"only one method":           {Paths{{Path: "/admin", Methods: []string{"POST"}, Protection: password}}, admin, false},
		"the part's method":         {Paths{{Path: "/", Methods: []string{"POST"}, Protection: password}}, Path{Path: "/a", Methods: []string{"POST"}}, true},
		"only a limit":              {Paths{{Path: "/", Protection: &Protection{MaxBodyBytes: 1}}}, admin, false},
		"callers without gateways":  {Paths{{Path: "/admin", Callers: []string{"service/office"}}}, admin, true},
		"callers with gateways":     {Paths{{Path: "/admin", Callers: []string{"gateway/*"}}}, admin, false},
		"opened again":              {Paths{{Path: "/", Protection: password}, {Path: "/admin", Open: true}}, admin, false},
		"an exception below it":     {Paths{{Path: "/admin", Protection: password}, {Path: "/admin/health", Open: true}}, admin, true},
		"closed below an open path": {Paths{{Path: "/", Open: true}, {Path: "/admin", Protection: password}}, admin, true},
	} {
		if got := tc.paths.Closes(tc.part); got != tc.want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}
