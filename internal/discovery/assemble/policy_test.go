package assemble

import (
	"slices"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// Holders of earlier programs know nothing of zone policies, and compute what they
// hold themselves.
func TestWhatAPolicySaysIsToldWithEveryChangeAndInNoDigest(t *testing.T) {
	old := &view.Service{Name: "s", Version: view.Version{Incarnation: "i", Epoch: 1, Counter: 1}, Endpoints: []view.Endpoint{{ID: "a", Weight: 1000}}}
	now := *old
	now.Version.Counter, now.AnyZone, now.Callers = 2, true, []string{"caller/x"}
	now.Tags = []view.Tag{{"canary", []string{"s-00002"}}}
	now.Shares = []view.Share{{100, []string{"s-00001"}}, {0, []string{"s-00002"}}}
	if viewdiff.DigestOf(&now) != viewdiff.DigestOf(old) {
		t.Error("a policy is in the digest")
	}
	for _, from := range []*view.Service{nil, old} {
		got, err := viewdiff.Apply(from, viewdiff.NewChange(from, &now))
		if err != nil || !got.AnyZone || !slices.Equal(got.Callers, now.Callers) || !viewdiff.EqualTags(got.Tags, now.Tags) || !viewdiff.EqualShares(got.Shares, now.Shares) {
			t.Errorf("from %v: %+v, %v", from, got, err)
		}
	}
}
