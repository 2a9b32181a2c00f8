package assemble

import (
	"reflect"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

func TestChange_AttributesAreSentAndCoveredByDigest(t *testing.T) {
	old := &view.Service{Name: "s", Version: view.Version{Incarnation: "i", Epoch: 1, Counter: 1}, Endpoints: []view.Endpoint{{ID: "a", Weight: 1000}}}
	now := *old
	now.Version.Counter, now.AnyZone, now.Callers = 2, true, []string{"caller/x"}
	now.Tags = []view.Tag{{Name: "canary", Revisions: []string{"s-00002"}}}
	now.Shares = []view.Share{{Percent: 100, Revisions: []string{"s-00001"}}, {Percent: 0, Revisions: []string{"s-00002"}}}
	if viewdiff.DigestOf(&now) == viewdiff.DigestOf(old) {
		t.Error("the digest ignores the attributes")
	}
	for _, from := range []*view.Service{nil, old} {
		got, err := viewdiff.Apply(from, viewdiff.NewChange(from, &now))
		if err != nil || !reflect.DeepEqual(got.Attributes, now.Attributes) {
			t.Errorf("from %v: %+v, %v", from, got, err)
		}
	}
}
