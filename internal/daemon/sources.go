package daemon

import (
	"log/slog"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/autoscaling"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/ecs"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/kubernetes"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/orchestrator"
)

// newProvider returns the provider that reads a source.
func newProvider(spec *pb.SourceSpec, log *slog.Logger) (orchestrator.Provider, error) {
	switch spec.GetType().(type) {
	case *pb.SourceSpec_Kubernetes:
		return kubernetes.New(spec.GetKubernetes(), log)
	case *pb.SourceSpec_Ecs:
		return ecs.New(spec.GetEcs(), log)
	case *pb.SourceSpec_Autoscaling:
		return autoscaling.New(spec.GetAutoscaling(), log)
	}
	return nil, errcode.New(errcode.Invalid, "set one of kubernetes, ecs and autoscaling", "unknown source type")
}
