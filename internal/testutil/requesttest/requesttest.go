// Package requesttest lets the tests of a client compare a request with a service, without a control plane.
package requesttest

import (
	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

// Stated returns the settings that req states. Its scaling and traffic are those of base, which may be nil, if it states none.
func Stated(base *pb.Service, req *pb.DeployRequest) *pb.Service {
	s := &pb.Service{
		Service: req.GetService(), Template: req.GetTemplate(), HostNames: req.GetHostNames(), DependsOn: req.GetDependsOn(),
		Labels: req.GetLabels(), Annotations: req.GetAnnotations(), ClusterLocal: req.GetClusterLocal(), Strategy: req.GetStrategy(),
		Instances: req.GetInstances(), Autoscaling: req.GetAutoscaling(), Traffic: req.GetTraffic(),
	}
	if s.Instances == 0 && s.Autoscaling == nil && !req.GetZeroInstances() {
		if s.Instances, s.Autoscaling = base.GetInstances(), base.GetAutoscaling(); base == nil {
			s.Instances = 1
		}
	}
	if !req.GetSetTraffic() {
		s.Traffic = base.GetTraffic()
	}
	return s
}
