package service

import (
	"strings"
	"testing"
)

func TestNormalizeHostNames_Paths(t *testing.T) {
	for given, want := range map[string]string{
		"A.example./Api/": "a.example/Api", "a.example/": "a.example", "*.a.example/v1/x": "*.a.example/v1/x", "web.localhost/": "",
		"http://a.example": "error", "a.example//": "error", "a.example/x/..": "error", "a.example/x/*": "error", "a.example/x?y": "error",
		"a.example/%61": "error", "/api": "error", "other.localhost/x": "error",
	} {
		got, err := NormalizeHostNames("web", []string{given})
		if (err != nil) != (want == "error") || err == nil && strings.Join(got, " ") != want {
			t.Errorf("%s = %v, %v; want %s", given, got, err, want)
		}
	}
}
