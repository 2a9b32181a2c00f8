package daemon

import (
	"cmp"
	"context"
	"regexp"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/arn"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/awsconfig"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/discovery/sink"
	"github.com/fairlead-platform/fairlead/internal/discovery/sink/cloudmap"
	"github.com/fairlead-platform/fairlead/internal/discovery/sink/haproxy"
	"github.com/fairlead-platform/fairlead/internal/discovery/sink/route53"
	"github.com/fairlead-platform/fairlead/internal/discovery/sink/targetgroup"
	"github.com/fairlead-platform/fairlead/internal/discovery/sinks"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// newSinkDestination validates a sink's destination and selects its driver.
func newSinkDestination(spec *pb.SinkSpec) (sinks.Destination, error) {
	switch t := spec.GetType().(type) {
	case *pb.SinkSpec_Haproxy:
		return haproxyDestination(t.Haproxy)
	case *pb.SinkSpec_TargetGroup:
		return targetGroupDestination(t.TargetGroup)
	case *pb.SinkSpec_CloudMap:
		return cloudMapDestination(t.CloudMap)
	case *pb.SinkSpec_Route53:
		return route53Destination(t.Route53)
	}
	return sinks.Destination{}, errcode.New(errcode.Invalid, "set one of haproxy, targetGroup, cloudMap and route53", "unknown sink type")
}

func haproxyDestination(s *pb.HAProxySink) (sinks.Destination, error) {
	driver := haproxy.Driver{Address: s.GetAddress(), Backend: s.GetBackend(), ServerOptions: s.GetServerOptions()}
	return sinks.Destination{
		Type: "haproxy", ID: s.GetBackend() + "@" + s.GetAddress(), Delay: 15 * time.Second,
		Interval: 500 * time.Millisecond, // a reload drops dynamic servers until the next check
		Open: func(_ context.Context, owner sink.Owner, _ sink.Ledger) (sink.Driver, error) {
			owned := driver
			owned.Owner = owner
			return &owned, nil
		},
	}, driver.Validate()
}

func targetGroupDestination(s *pb.TargetGroupSink) (sinks.Destination, error) {
	a, err := arn.Parse(s.GetArn())
	if err != nil || !strings.HasPrefix(a.Resource, "targetgroup/") {
		return sinks.Destination{}, errcode.New(errcode.Invalid, "use the form arn:aws:elasticloadbalancing:REGION:ACCOUNT:targetgroup/NAME/ID",
			"invalid target group ARN %q", s.GetArn())
	}
	return awsDestination("target-group", s.GetArn(), targetGroupDelay, s.GetAws(), a.Region, func(cfg aws.Config, _ sink.Owner, ledger sink.Ledger) sink.Driver {
		return targetgroup.New(cfg, s.GetArn(), s.GetAllZones(), ledger)
	})
}

func cloudMapDestination(s *pb.CloudMapSink) (sinks.Destination, error) {
	if !strings.HasPrefix(s.GetServiceId(), "srv-") {
		return sinks.Destination{}, errcode.New(errcode.Invalid, "use the ID that starts with srv-", "invalid Cloud Map service ID %q", s.GetServiceId())
	}
	return awsDestination("cloud-map", s.GetServiceId(), 2*time.Minute, s.GetAws(), "", func(cfg aws.Config, owner sink.Owner, _ sink.Ledger) sink.Driver {
		return cloudmap.New(cfg, s.GetServiceId(), owner)
	})
}

const (
	defaultRecordTTL, maxRecordTTL = 10 * time.Second, 3 * time.Minute
	route53Propagation             = time.Minute // AWS's typical upper bound
)

func route53Destination(s *pb.Route53Sink) (d sinks.Destination, err error) {
	zone, name := strings.TrimPrefix(s.GetZoneId(), "/hostedzone/"), strings.ToLower(strings.TrimSuffix(s.GetRecord(), "."))
	ttl := defaultRecordTTL
	if s.GetTtl() != nil {
		ttl = s.GetTtl().AsDuration()
	}
	switch {
	case !regexp.MustCompile(`^[A-Z0-9]{1,32}$`).MatchString(zone):
		return d, errcode.New(errcode.Invalid, "use the hosted zone's ID, such as Z0123456789ABC", "invalid hosted zone ID %q", s.GetZoneId())
	case len(name) > 253 || !regexp.MustCompile(`^[a-z0-9_-]{1,63}(\.[a-z0-9_-]{1,63})+$`).MatchString(name):
		return d, errcode.New(errcode.Invalid, "use a fully qualified name without wildcards, such as payments.example.com",
			"invalid record name %q", s.GetRecord())
	case ttl < 0 || ttl > maxRecordTTL || ttl%time.Second != 0:
		return d, errcode.New(errcode.Invalid, "use whole seconds, up to "+maxRecordTTL.String(), "invalid TTL %s", ttl)
	}
	// Route 53 is global, but the SDK needs a region in order to select the partition.
	id, delay := name+"@"+zone, route53Propagation+ttl
	return awsDestination("route53", id, delay, s.GetAws(), "us-east-1", func(cfg aws.Config, owner sink.Owner, _ sink.Ledger) sink.Driver {
		return route53.New(cfg, zone, name, ttl, owner)
	})
}

func awsDestination(typ, id string, delay time.Duration, access *pb.AWSAccess, defaultRegion string,
	newDriver func(aws.Config, sink.Owner, sink.Ledger) sink.Driver,
) (sinks.Destination, error) {
	access = &pb.AWSAccess{Region: cmp.Or(access.GetRegion(), defaultRegion), RoleArn: access.GetRoleArn(), Endpoint: access.GetEndpoint()}
	return sinks.Destination{
		Type: typ, ID: id, Delay: delay, Interval: 30 * time.Second,
		Open: func(ctx context.Context, owner sink.Owner, ledger sink.Ledger) (sink.Driver, error) {
			cfg, err := awsconfig.Load(ctx, access)
			if err != nil {
				return nil, err
			}
			return newDriver(cfg, owner, ledger), nil
		},
	}, awsconfig.Validate(access)
}

// targetGroupDelay allows for a Network Load Balancer, which can take minutes to use a new target.
const targetGroupDelay = routing.MaxGraceExtension
