package api

import (
	"cmp"
	"context"
	"slices"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/deploy/explain"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

// overviewAPI implements OverviewAPIService.
type overviewAPI struct{ *deps }

// ListPermissions returns the caller's permissions for a workload, or for the cluster.
func (a overviewAPI) ListPermissions(ctx context.Context, req *pb.ListPermissionsRequest) (*pb.ListPermissionsResponse, error) {
	user, out := a.authorizer.permissions(ctx), &pb.ListPermissionsResponse{}
	for _, p := range rbac.Permissions() {
		allowed, err := user.allows(ctx, p, req.GetWorkload())
		if err != nil {
			return nil, err
		}
		if allowed {
			out.Permissions = append(out.Permissions, string(p))
		}
	}
	return out, nil
}

// canRead reports whether the caller may read a workload. It is false if that cannot be determined.
func (p *permissions) canRead(ctx context.Context, workload string) bool {
	allowed, _ := p.allows(ctx, rbac.ReadServices, workload)
	return allowed
}

// ListCertificates returns the gateways' certificates for the services that the caller may read.
func (a overviewAPI) ListCertificates(ctx context.Context, _ *pb.ListCertificatesRequest) (*pb.ListCertificatesResponse, error) {
	user, out := a.authorizer.permissions(ctx), &pb.ListCertificatesResponse{}
	for _, g := range a.Gateways.States() {
		if g.HTTPS == nil {
			continue
		}
		for _, c := range g.HTTPS.Certificates {
			if user.canRead(ctx, c.Service) {
				out.Certificates = append(out.Certificates, certificateProto(c, g))
			}
		}
	}
	slices.SortFunc(out.Certificates, func(x, y *pb.GatewayCertificate) int {
		return cmp.Or(cmp.Compare(x.GetHostName(), y.GetHostName()), cmp.Compare(x.GetGateway(), y.GetGateway()))
	})
	return out, nil
}

func certificateProto(c routing.HostCertificate, g routing.GatewayState) *pb.GatewayCertificate {
	out := &pb.GatewayCertificate{
		HostName: c.Host, Service: c.Service, Gateway: g.Name, GatewayConnected: g.Connected, Acme: c.ACME, NotAfter: wire.TimestampProto(c.NotAfter),
	}
	g.HTTPS = &routing.HTTPSReport{Port: g.HTTPS.Port, Certificates: []routing.HostCertificate{c}}
	described := explain.DescribeCertificates(func(routing.HostCertificate) bool { return true }, []routing.GatewayState{g}, time.Now())
	switch {
	case len(described.Alerts) > 0:
		out.Condition, out.NeedsAttention = wire.ConditionProto(described.Alerts[0].Note()), true
	case len(described.States) > 0:
		out.Condition = wire.ConditionProto(described.States[0])
	}
	return out
}

// ListHostInstances returns the processes that a host last reported, with what they use.
func (a overviewAPI) ListHostInstances(ctx context.Context, req *pb.ListHostInstancesRequest) (*pb.ListHostInstancesResponse, error) {
	host := req.GetHost()
	if err := (&adminAPI{a.deps}).checkHostExists(ctx, host); err != nil {
		return nil, err
	}
	cluster, err := a.state.ClusterState(ctx)
	if err != nil {
		return nil, err
	}
	out, report := &pb.ListHostInstancesResponse{}, cluster.LatestReport(host)
	add := func(i *fleet.Instance, health engine.InstanceStatus, isTask bool) {
		status := instanceProto(*i, health, cluster)
		status.Usage = a.Usage.InstanceUsage(host, i.ID)
		out.Instances = append(out.Instances, &pb.HostInstance{Workload: i.Service, Task: isTask, Status: status})
	}
	verdicts := a.verdictsOf(report.Instances)
	for _, i := range report.Instances {
		add(i, verdicts[i.ID], false)
	}
	for _, i := range report.Tasks {
		add(i, engine.InstanceStatus{}, true)
	}
	slices.SortFunc(out.Instances, func(x, y *pb.HostInstance) int {
		return cmp.Or(cmp.Compare(x.GetWorkload(), y.GetWorkload()), cmp.Compare(x.GetStatus().GetSlot(), y.GetStatus().GetSlot()),
			cmp.Compare(x.GetStatus().GetId(), y.GetStatus().GetId()))
	})
	return out, nil
}

// verdictsOf returns the health of instances of any services, by ID.
func (a overviewAPI) verdictsOf(instances []*fleet.Instance) map[string]engine.InstanceStatus {
	verdicts, services := map[string]engine.InstanceStatus{}, map[string]bool{}
	for _, i := range instances {
		verdicts[i.ID], services[i.Service] = engine.InstanceStatus{}, true
	}
	for name := range services {
		a.Discovery.VisitVerdicts(name, func(s *engine.InstanceStatus) {
			if _, wanted := verdicts[s.ID]; wanted {
				verdicts[s.ID] = *s
			}
		})
	}
	return verdicts
}
