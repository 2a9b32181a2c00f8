//go:build cloud

package sink_test

import (
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	r53 "github.com/aws/aws-sdk-go-v2/service/route53"

	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/discovery/sink"
	"github.com/fairlead-platform/fairlead/internal/discovery/sink/cloudmap"
	"github.com/fairlead-platform/fairlead/internal/discovery/sink/route53"
	"github.com/fairlead-platform/fairlead/internal/discovery/sink/sinktest"
	"github.com/fairlead-platform/fairlead/internal/discovery/sink/targetgroup"
	"github.com/fairlead-platform/fairlead/internal/testutil/awstest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

// Each driver runs with only the permissions of its policy in deploy/iam.
func TestConformance_AWS(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	m := awstest.Start(t)
	vpc, _ := m.CreateSubnet(t)
	// open returns a driver for the destination whose ID ends with suffix, which is empty if it exists.
	run := func(t *testing.T, policy string, addresses func() []string, open func(suffix string, o sink.Owner, l sink.Ledger) sink.Driver) {
		m.EnforceIAM(t, "../../../deploy/iam/"+policy)
		_, err := open("0", "test-", &sinktest.Ledger{}).Read(t.Context())
		if reason, _ := remote.Describe(err); reason != remote.NotFound {
			t.Errorf("reading a missing destination: %v (%s), want NotFound", err, reason)
		}
		sinktest.Run(t, "10.200.0.", sinktest.Destination{
			Open:      func(o sink.Owner, l sink.Ledger) sink.Driver { return open("", o, l) },
			Addresses: addresses,
			Break: func() (remote.Reason, func()) {
				m.EnforceIAM(t)
				return remote.PermissionDenied, func() { m.EnforceIAM(t, "../../../deploy/iam/"+policy) }
			},
		})
	}

	t.Run("target-group", func(t *testing.T) {
		arn := m.Query(t, "elasticloadbalancing:CreateTargetGroup", "Name", "web", "Protocol", "HTTP", "Port", "80", "VpcId", vpc, "TargetType", "ip").Get("TargetGroupArn")
		run(t, "target-group-sink.json", func() []string {
			return m.Query(t, "elasticloadbalancing:DescribeTargetHealth", "TargetGroupArn", arn).All("Id")
		}, func(suffix string, _ sink.Owner, l sink.Ledger) sink.Driver {
			return targetgroup.New(m.Config, arn+suffix, false, l)
		})
	})

	t.Run("cloud-map", func(t *testing.T) {
		var namespaces struct{ Namespaces []struct{ ID string } }
		var created struct{ Service struct{ ID string } }
		m.JSON(t, "servicediscovery:CreateHttpNamespace", map[string]string{"Name": "test"}, nil)
		m.JSON(t, "servicediscovery:ListNamespaces", struct{}{}, &namespaces)
		m.JSON(t, "servicediscovery:CreateService", map[string]string{"Name": "web", "NamespaceId": namespaces.Namespaces[0].ID}, &created)
		run(t, "cloud-map-sink.json", func() (addresses []string) {
			var out struct {
				Instances []struct{ Attributes map[string]string }
			}
			m.JSON(t, "servicediscovery:ListInstances", map[string]string{"ServiceId": created.Service.ID}, &out)
			for _, i := range out.Instances {
				addresses = append(addresses, i.Attributes["AWS_INSTANCE_IPV4"]+":"+i.Attributes["AWS_INSTANCE_PORT"])
			}
			return addresses
		}, func(suffix string, o sink.Owner, _ sink.Ledger) sink.Driver {
			return cloudmap.New(m.Config, created.Service.ID+suffix, o)
		})
	})

	t.Run("route53", func(t *testing.T) {
		zone, err := r53.NewFromConfig(m.Admin).CreateHostedZone(t.Context(), &r53.CreateHostedZoneInput{Name: new("example.test"), CallerReference: new("1")})
		if err != nil {
			t.Fatal(err)
		}
		run(t, "route53-sink.json", func() (addresses []string) {
			// Only the proxy can sign a listing so that moto accepts it.
			out, err := r53.NewFromConfig(m.Config).ListResourceRecordSets(t.Context(), &r53.ListResourceRecordSetsInput{HostedZoneId: zone.HostedZone.Id})
			if err != nil {
				t.Fatal(err)
			}
			for _, r := range out.ResourceRecordSets {
				if aws.ToString(r.Name) == "web.example.test." && r.Type == "A" {
					addresses = append(addresses, *r.ResourceRecords[0].Value)
				}
			}
			return addresses
		}, func(suffix string, o sink.Owner, _ sink.Ledger) sink.Driver {
			return route53.New(m.Config, *zone.HostedZone.Id+suffix, "Web.example.test", 10*time.Second, o)
		})
	})
}
