package api

import (
	"cmp"
	"encoding/json"
	"slices"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

func serviceProto(d service.Desired) *fairleadv1.Service {
	return &fairleadv1.Service{
		Service:             d.Service,
		Generation:          d.Generation,
		Deleted:             d.Deleted,
		Template:            templatepb.TemplateProto(d.Template),
		Instances:           int32(d.Instances),
		Autoscaling:         workloadpb.AutoscalingProto(d.Autoscaling),
		PreviousAutoscaling: workloadpb.AutoscalingProto(d.PreviousAutoscaling),
		Strategy:            workloadpb.StrategyProto(d.Strategy),
		HostNames:           d.HostNames,
		Labels:              d.Labels,
		Annotations:         d.Annotations,
		ClusterLocal:        d.ClusterLocal,
		RestartGeneration:   d.RestartGeneration,
		UpdatedBy:           d.By,
		UpdatedAt:           wire.TimestampProto(d.At),
		DependsOn:           d.DependsOn,
		Paused:              d.Paused,
		Traffic:             wire.MapSlice(d.Traffic, trafficTargetProto),
	}
}

func trafficTargetProto(t service.Target) *fairleadv1.TrafficTarget {
	return &fairleadv1.TrafficTarget{Revision: cmp.Or(t.Revision, t.Alias), Percent: int32(t.Percent), Tag: t.Tag, UntilNextRelease: t.UntilNextRelease}
}

// protoToStruct copies the populated fields of m to record, a Go struct with the same JSON form.
func protoToStruct(m proto.Message, record any) error {
	text, err := protojson.Marshal(m)
	if err != nil {
		return err
	}
	return json.Unmarshal(text, record)
}

// jsonProto fills and returns m, from a valid Go struct that has the same JSON form.
func jsonProto[M proto.Message](record any, m M) M {
	text, _ := json.Marshal(record)
	_ = protojson.Unmarshal(text, m) // TestSettings_FieldsMatch checks that the fields correspond
	return m
}

// viewSubscribers returns the version of a service's latest view, and the view's subscribers.
func viewSubscribers(views Views, serviceName string) (version string, out []*fairleadv1.ViewSubscriber) {
	for _, h := range views.ServiceSubscribers(serviceName) {
		out = append(out, &fairleadv1.ViewSubscriber{
			Subscriber: h.Role + "/" + h.Name, Version: h.Version.String(), Current: h.Current, Connected: h.Connected, NackReason: h.NackReason,
			DeniedFor: wire.DurationProto(h.DeniedFor),
		})
	}
	return views.PublishedVersion(serviceName).String(), out
}

// pendingStops lists a service's instances that cannot stop until clients confirm their removal.
func pendingStops(leader Leader, serviceName string) (out []*fairleadv1.PendingStop) {
	for _, w := range leader.PendingStops(serviceName) {
		out = append(out, &fairleadv1.PendingStop{
			Instances: w.Instances, Clients: int32(w.Callers.Callers), ClientNames: w.Callers.Names, Deadline: wire.TimestampProto(w.Until), Message: w.Text(),
		})
	}
	return out
}

func conditionsProto(lists ...[]alert.Alert) []*fairleadv1.Condition {
	return wire.MapSlice(slices.Concat(lists...), wire.ConditionProto)
}
