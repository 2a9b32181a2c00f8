package resource

import (
	"errors"
	"testing"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

func TestKeepOtherFields(t *testing.T) {
	old := &pb.ServiceSettings{Policy: &pb.ServicePolicy{}, Sources: []*pb.ServiceSource{{Name: "old"}}, Exposure: &pb.Exposure{}}
	spec := &pb.ServiceSettings{Health: &pb.HealthContract{}, Sources: []*pb.ServiceSource{{Name: "new"}}}
	err := keepOtherFields(spec.ProtoReflect(), old.ProtoReflect(), Options{Fields: []string{"health", "exposure"}})
	if want := (&pb.ServiceSettings{Health: &pb.HealthContract{}, Policy: old.Policy, Sources: old.Sources}); err != nil || !proto.Equal(spec, want) {
		t.Errorf("got %v, %v; want %v", spec, err, want)
	}
	for _, opts := range []Options{
		{Fields: []string{"helth"}},
		{Fields: []string{"health"}, Merge: true},
		{Fields: []string{"health.latency.ratoi"}},
		{Fields: []string{"health.ramp.seconds"}},
		{Fields: []string{"sources.name"}},
		{Fields: []string{"health."}},
	} {
		if err := keepOtherFields(spec.ProtoReflect(), old.ProtoReflect(), opts); !errors.Is(err, errcode.Invalid) {
			t.Errorf("%+v: error = %v, want Invalid", opts, err)
		}
	}
}

func TestKeepOtherFields_KeepsTheSiblingsOfANestedField(t *testing.T) {
	old := &pb.ServiceSettings{Health: &pb.HealthContract{Ramp: new(int32(60)), HalfLife: new(int32(5)), StaleAfter: new(int32(9))}}
	spec := &pb.ServiceSettings{Health: &pb.HealthContract{Ramp: new(int32(0)), HalfLife: new(int32(1)), Latency: &pb.HealthLatency{Ratio: new(4.0)}}}
	opts := Options{Fields: []string{"health.ramp", "health.staleAfter", "health.latency.ratio", "exposure.clusterLocal"}}
	err := keepOtherFields(spec.ProtoReflect(), old.ProtoReflect(), opts)
	want := &pb.ServiceSettings{Health: &pb.HealthContract{Ramp: new(int32(0)), HalfLife: new(int32(5)), Latency: &pb.HealthLatency{Ratio: new(4.0)}}}
	if err != nil || !proto.Equal(spec, want) || old.GetHealth().GetRamp() != 60 {
		t.Errorf("got %v, %v, and the old spec is now %v; want %v", spec, err, old, want)
	}
}

func TestDiff_ShowsOnlyTheChangedPartOfALongList(t *testing.T) {
	old := &pb.HTTPRouteSpec{}
	for range 2 * longList {
		old.Rules = append(old.Rules, &pb.HTTPRouteRule{Name: "same"})
	}
	next := proto.CloneOf(old)
	next.Rules[7].Name = "new"
	want := &pb.FieldChange{Field: "rules[7:]", Old: `[{"name":"same"}]`, New: `[{"name":"new"}]`}
	if got := diff(old, next); len(got) != 1 || !proto.Equal(got[0], want) || len(next.Rules) != 2*longList {
		t.Errorf("diff = %v, want %v", got, want)
	}
	if got := diff(old, old); len(got) > 0 {
		t.Errorf("diff of equal specs = %v", got)
	}
}
