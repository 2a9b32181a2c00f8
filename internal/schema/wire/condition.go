package wire

import (
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
)

// TimestampProto returns nil for the zero time.
func TimestampProto(t time.Time) *timestamppb.Timestamp {
	if t.IsZero() {
		return nil
	}
	return timestamppb.New(t)
}

// ConditionProto returns nil for the zero alert.
func ConditionProto(a alert.Alert) *pb.Condition {
	if a.Reason == "" {
		return nil
	}
	return &pb.Condition{Reason: string(a.Reason), Details: a.Details, Since: TimestampProto(a.Since), Message: a.Message, Actions: ActionsProto(a)}
}

// ActionsProto returns the next steps that an alert suggests.
func ActionsProto(a alert.Alert) (out []*pb.Action) {
	for _, x := range a.Actions {
		out = append(out, &pb.Action{Name: x.Name, Arguments: x.Arguments})
	}
	return out
}
