package alerting

import (
	"cmp"
	"context"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

const minHeartbeat, defaultHeartbeat, maxHeartbeat = 10 * time.Second, time.Minute, time.Hour

func heartbeatInterval(spec *pb.AlertReceiverSpec) time.Duration {
	return cmp.Or(spec.GetHeartbeat().GetInterval().AsDuration(), defaultHeartbeat)
}

func validateHeartbeat(spec *pb.AlertReceiverSpec) error {
	switch interval := heartbeatInterval(spec); {
	case interval < minHeartbeat || interval > maxHeartbeat:
		return invalid("use 10s to 1h", "invalid heartbeat interval")
	case len(spec.GetOwners())+len(spec.GetReasons()) > 0:
		return invalid("remove them, and add another receiver for alerts", "a heartbeat gets no alerts, so it takes no owners or reasons")
	}
	return nil
}

// runHeartbeat requests r's URL regularly until ctx is done. Each request follows an evaluation of the alerts, so a
// leader that runs but could not raise any falls silent too. A failed request is repeated after the next evaluation.
func (o *outbox) runHeartbeat(ctx context.Context, r *receiver) {
	var due time.Time
	for {
		select {
		case <-o.evaluated:
		case <-ctx.Done():
			return
		}
		start := time.Now()
		if start.Before(due) {
			continue
		}
		err := r.send(ctx, 0, nil)
		if ctx.Err() != nil {
			return
		}
		if o.recordResult(0, nil, err); err == nil {
			due = start.Add(r.interval - evaluationInterval/2) // the nearest evaluation
		}
	}
}
