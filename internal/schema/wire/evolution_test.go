package wire_test

import (
	"encoding/json"
	"errors"
	"testing"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/testutil/prototest"
	"github.com/fairlead-platform/fairlead/view"
)

func TestChange_DigestCoversKnownAndUnrecognizedFields(t *testing.T) {
	apply := func(p *pb.ViewChange) (*view.Service, error) {
		c, err := wire.Change(p, "", view.Epoch{})
		if err != nil {
			t.Fatal(err)
		}
		return viewdiff.Apply(nil, c)
	}
	p := prototest.NewerView(t, "a")
	v, err := apply(p)
	if err != nil {
		t.Fatal(err)
	}
	if got := wire.ChangeProto(viewdiff.NewChange(nil, v), v.Epoch); !proto.Equal(got, p) {
		t.Errorf("forwarded %v, want %v", got, p)
	}
	for _, m := range []proto.Message{p.Put[0], p.Zones[0], p.Attributes, p.Attributes.Tags[0], p.Attributes.Shares[0], p.Attributes.FailureCodes, p.Attributes.Slow} {
		unknown := m.ProtoReflect().GetUnknown()
		m.ProtoReflect().SetUnknown(nil)
		if _, err := apply(p); !errors.Is(err, viewdiff.ErrDigest) {
			t.Errorf("without the new field of %T: %v", m, err)
		}
		m.ProtoReflect().SetUnknown(unknown)
	}
}

func TestRoute_UnrecognizedFieldsSurviveTheCache(t *testing.T) {
	p := prototest.FillAsNewerServer(t, &pb.Route{})
	b, err := json.Marshal(wire.Route(p))
	var r routing.Route
	if err := errors.Join(err, json.Unmarshal(b, &r)); err != nil {
		t.Fatal(err)
	}
	r = wire.ReparseRoute(r)
	if got := wire.RouteProto(r); !proto.Equal(got, p) {
		t.Errorf("restored %v, want %v", got, p)
	}
	if routing.DigestOf(r) != viewdiff.Hash(prototest.Bytes(t, p)) {
		t.Error("the digest is not that of the wire encoding")
	}
}

func TestReparseRoute_DecodesFieldsCachedBeforeAnUpgrade(t *testing.T) {
	field := prototest.Bytes(t, &pb.Route{Revoked: []*pb.SlotRange{{Revision: "r", End: 1}}})
	cached := routing.Route{Service: "a", Unrecognized: view.RawFields(field)}
	if r := wire.ReparseRoute(cached); !r.IsRevoked("r.0") || routing.DigestOf(r) != routing.DigestOf(cached) {
		t.Errorf("got %+v", r)
	}
}
