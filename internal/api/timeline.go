package api

import (
	"context"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/discovery/timeline"
)

// timelineAPI implements TimelineAPIService. What was deleted keeps its history, so an unknown name is not an error.
type timelineAPI struct{ recorder *timeline.Recorder }

func (a timelineAPI) GetServiceTimeline(_ context.Context, req *pb.GetServiceTimelineRequest) (*pb.GetServiceTimelineResponse, error) {
	r, err := a.recorder.Range(timeline.Service(req.GetService()), req.GetRange())
	if err != nil {
		return nil, err
	}
	return &pb.GetServiceTimelineResponse{Timeline: r.Timeline(), Changes: r.Changes(), Failures: r.Failures(req.GetRevision())}, nil
}

func (a timelineAPI) GetHostTimeline(_ context.Context, req *pb.GetHostTimelineRequest) (*pb.GetHostTimelineResponse, error) {
	r, err := a.recorder.Range(timeline.Host(req.GetHost()), req.GetRange())
	if err != nil {
		return nil, err
	}
	return &pb.GetHostTimelineResponse{Timeline: r.Timeline()}, nil
}

func (a timelineAPI) GetVolumeTimeline(_ context.Context, req *pb.GetVolumeTimelineRequest) (*pb.GetVolumeTimelineResponse, error) {
	r, err := a.recorder.Range(timeline.Volume(req.GetVolume()), req.GetRange())
	if err != nil {
		return nil, err
	}
	return &pb.GetVolumeTimelineResponse{Timeline: r.Timeline()}, nil
}
