package viewstream_test

import (
	"context"
	"maps"
	"slices"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/reflect/protoreflect"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/dataplane/viewclient"
	"github.com/fairlead-platform/fairlead/internal/dataplane/viewstream"
)

// always is known to every subscriber that there ever was.
const always = ""

// features by the fields that came with them: who lacks one passes its field
// over, and picks otherwise than the view means.
var features = map[protoreflect.FullName]map[protoreflect.Name]string{
	"fairlead.v1.ViewChange": {
		"service": always, "base_epoch": always, "base_counter": always, "counter": always, "epoch": always, "deleted": always, "empty": always,
		"put": always, "gone": always, "marks": always, "same_marks": always, "digest": always, "nature": always,
		"guard_floor":     always,
		"allowed_callers": always, // by who passes views on: nobody did before there were any
		"shed":            "shed", "any_zone": "zones", "tags": "tags", "shares": "shares",
	},
	"fairlead.v1.Endpoint": {"id": always, "revision": always, "address": always, "zone": always, "weight": "out", "verdict": always, "health_unknown": always},
	"fairlead.v1.ZoneMark": {"group": always, "zone": always, "degraded_confidence": "marks", "counted": always, "in": always},
	"fairlead.v1.RouteTag": {"name": "tags", "revisions": "tags"}, "fairlead.v1.RouteShare": {"percent": "shares", "revisions": "shares"},
	"fairlead.v1.Epoch": {"incarnation": always, "number": always, "nonce": always},
}

func TestWhateverAViewSaysIsAFeatureOrKnownToEverySubscriber(t *testing.T) {
	named := map[string]bool{}
	var look func(m protoreflect.MessageDescriptor)
	look = func(m protoreflect.MessageDescriptor) {
		for i := range m.Fields().Len() {
			f := m.Fields().Get(i)
			feature, known := features[m.FullName()][f.Name()]
			if !known {
				t.Errorf("%s is new: name a feature for it here, in views.Features, in package resolver and in docs/reference/propagation.md", f.FullName())
			}
			if named[feature] = true; f.Message() != nil {
				look(f.Message())
			}
		}
	}
	look((&pb.ViewChange{}).ProtoReflect().Descriptor())
	delete(named, always)
	if want := slices.Sorted(maps.Keys(named)); !slices.Equal(slices.Sorted(slices.Values(viewstream.Features())), want) {
		t.Errorf("subscribers are asked for %v, and views say %v", viewstream.Features(), want)
	}
}

// named is the credentials of somebody.
type named string

func (n named) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{"name": string(n)}, nil
}
func (named) RequireTransportSecurity() bool { return false }

func TestPackageResolverLacksNoFeature(t *testing.T) {
	s, address := listen(t, viewstream.Config{})
	s.Begin(first)
	h, err := viewclient.Open(viewclient.Config{
		Name: "g", Folder: t.TempDir(), Controls: []string{address},
		Dial: []grpc.DialOption{grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithPerRPCCredentials(named("g"))},
	})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- h.Run(ctx) }()
	defer func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	}()
	eventually(t, "it is welcome", h.Connected)
	if missing := h.Status().Missing; len(missing) > 0 {
		t.Errorf("it lacks %v", missing)
	}
}
