package dir

import (
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/bucket"
)

func FuzzBlobPath(f *testing.F) {
	f.Add("a/b", "a")
	f.Add("+a/=b", "=a")
	f.Add("../a", "a/../b")
	f.Fuzz(func(t *testing.T, one, two string) {
		if bucket.CheckName(one) != nil || bucket.CheckName(two) != nil {
			return
		}
		p, q := blobPath(one), blobPath(two)
		if (p == q) != (one == two) {
			t.Fatalf("%q and %q map to %q and %q", one, two, p, q)
		}
		if strings.HasPrefix(q, p+"/") {
			t.Fatalf("path %q of blob %q is a parent directory of blob %q", p, one, two)
		}
		if got, ok := blobName(p); !ok || got != one {
			t.Fatalf("%q maps to %q, but blobName = %q, %t", one, p, got, ok)
		}
		for part := range strings.SplitSeq(p, "/") {
			if part == "" || part == "." || part == ".." {
				t.Fatalf("%q maps to unsafe path %q", one, p)
			}
		}
	})
}
