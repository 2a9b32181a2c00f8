package workload

import (
	"strings"
	"testing"
)

func TestTemplate_ValidatesContainer(t *testing.T) {
	digest := "sha256:" + strings.Repeat("a", 64)
	other := "sha256:" + strings.Repeat("b", 64)
	nginx, sh := Container{Image: "nginx"}, []string{"sh"}
	for _, tc := range []struct {
		name     string
		template Template
		valid    bool
	}{
		{"no command", Template{Container: nginx}, true},
		{"relative command", Template{Container: nginx, Command: []string{"./run"}}, true},
		{"user and group", Template{Container: nginx, User: "101:www"}, true},
		{"pinned", Template{Container: Container{Image: "nginx:1@" + digest, Digest: digest}}, true},
		{"conflicting digests", Template{Container: Container{Image: "nginx@" + digest, Digest: other}}, false},
		{"path as digest", Template{Container: Container{Image: "nginx", Digest: "../x"}}, false},
		{"bad reference", Template{Container: Container{Image: "My Image"}}, false},
		{"group only", Template{Container: nginx, User: ":1"}, false},
		{"source", Template{Container: nginx, Source: digest}, false},
		{"artifact", Template{Container: nginx, Artifact: digest}, false},
		{"bad port", Template{Container: Container{Image: "nginx", Port: 65536}}, false},
		{"empty root", Template{Container: Container{Image: "nginx", EmptyDirs: []string{"/a/.."}}}, false},
		{"port without image", Template{Command: sh, Container: Container{Port: 80}}, false},
		{"group without image", Template{Command: sh, User: "1:1"}, false},
	} {
		if err := tc.template.Validate(); (err == nil) != tc.valid {
			t.Errorf("%s: Validate() = %v, want valid = %t", tc.name, err, tc.valid)
		}
	}
}
