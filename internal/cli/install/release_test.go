package install

import (
	"crypto/sha256"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/fstest"
)

func TestDownloadPackage_ChecksTheRelease(t *testing.T) {
	t.Parallel()
	files := fstest.MapFS{
		"v1.2.0/SHA256SUMS":                     {Data: fmt.Appendf(nil, "%x  fairlead_1.2.0_linux_amd64.deb\n", sha256.Sum256([]byte("good")))},
		"v1.2.0/fairlead_1.2.0_linux_amd64.deb": {Data: []byte("good")},
		"v1.2.0/fairlead_1.2.0_linux_arm64.deb": {Data: []byte("good")},
	}
	releases := httptest.NewServer(http.FileServerFS(files))
	defer releases.Close()
	for _, tc := range []struct{ version, architecture, want string }{
		{"v1.2.0", "amd64", "good"},
		{"v1.2.0", "arm64", "does not match"},
		{"v1.3.0", "amd64", "404"},
		{"v1.2.0-3-gabcdef0", "amd64", "no published package"},
	} {
		content, err := DownloadPackage(t.Context(), releases.URL, tc.version, Machine{Architecture: tc.architecture, PackageFormat: "deb"})
		if got := fmt.Sprint(string(content), err); !strings.Contains(got, tc.want) || err != nil && content != nil {
			t.Errorf("%s for %s: got %s, want %q", tc.version, tc.architecture, got, tc.want)
		}
	}
}
