// Package targetgroup is a sink driver for the target groups of Application and Network Load
// Balancers.
package targetgroup

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	elb "github.com/aws/aws-sdk-go-v2/service/elasticloadbalancingv2"
	"github.com/aws/aws-sdk-go-v2/service/elasticloadbalancingv2/types"

	"github.com/fairlead-platform/fairlead/internal/base/awsconfig"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/discovery/sink"
)

const (
	// linger allows for load balancer nodes that still choose a target after its deregistration.
	linger = 10 * time.Second
	// visibilityDelay is how long a registration may take to appear in a listing.
	visibilityDelay = time.Minute
	batchSize       = 100
)

// Driver implements [sink.Driver]. Targets have no names or tags, so it claims each address in a
// ledger before registering it, and owns only the targets that it has claimed.
type Driver struct {
	arn      string
	allZones bool
	ledger   sink.Ledger
	traits   *sink.Traits // nil until the target group has been described
	// claims maps each claimed address to the time until which it is kept although it is not listed.
	claims  map[netip.AddrPort]time.Time
	unsaved bool // the ledger has claims that were released

	// Method values keep the client's other operations out of the binary.
	describeGroups func(context.Context, *elb.DescribeTargetGroupsInput, ...func(*elb.Options)) (*elb.DescribeTargetGroupsOutput, error)
	describeHealth func(context.Context, *elb.DescribeTargetHealthInput, ...func(*elb.Options)) (*elb.DescribeTargetHealthOutput, error)
	register       func(context.Context, *elb.RegisterTargetsInput, ...func(*elb.Options)) (*elb.RegisterTargetsOutput, error)
	deregister     func(context.Context, *elb.DeregisterTargetsInput, ...func(*elb.Options)) (*elb.DeregisterTargetsOutput, error)
}

// New returns a driver for the target group with this ARN. allZones is for addresses outside its VPC.
func New(cfg aws.Config, arn string, allZones bool, ledger sink.Ledger) *Driver {
	c := elb.NewFromConfig(cfg)
	return &Driver{
		arn: arn, allZones: allZones, ledger: ledger,
		describeGroups: c.DescribeTargetGroups, describeHealth: c.DescribeTargetHealth, register: c.RegisterTargets, deregister: c.DeregisterTargets,
	}
}

// load reads the ledger and the target group's type, which never changes.
func (d *Driver) load(ctx context.Context) error {
	out, err := d.describeGroups(ctx, &elb.DescribeTargetGroupsInput{TargetGroupArns: []string{d.arn}})
	if err != nil {
		return awsconfig.Classify("elasticloadbalancing:DescribeTargetGroups", err)
	}
	if len(out.TargetGroups) != 1 || out.TargetGroups[0].TargetType != types.TargetTypeEnumIp {
		return remote.Errorf(remote.Misconfigured, "create a target group whose target type is ip", "the target group does not accept IP addresses")
	}
	claimed, err := d.ledger.Load(ctx)
	if err != nil {
		return err
	}
	d.claims = map[netip.AddrPort]time.Time{}
	for _, a := range claimed {
		d.claims[a] = time.Now().Add(visibilityDelay)
	}
	ipv6 := out.TargetGroups[0].IpAddressType == types.TargetGroupIpAddressTypeEnumIpv6
	d.traits = &sink.Traits{NoIPv4: ipv6, NoIPv6: !ipv6, Linger: linger}
	return nil
}

// Read implements [sink.Driver]. It releases the claims of targets that are no longer registered.
func (d *Driver) Read(ctx context.Context) (s sink.Snapshot, err error) {
	if d.traits == nil {
		if err := d.load(ctx); err != nil {
			return s, err
		}
	}
	out, err := d.describeHealth(ctx, &elb.DescribeTargetHealthInput{TargetGroupArn: &d.arn})
	if err != nil {
		return s, awsconfig.Classify("elasticloadbalancing:DescribeTargetHealth", err)
	}
	s = sink.Snapshot{Traits: *d.traits, Entries: map[netip.AddrPort]sink.Entry{}, Taken: map[netip.AddrPort]sink.EntryState{}}
	for _, t := range out.TargetHealthDescriptions {
		state := entryState(t.TargetHealth)
		if t.Target == nil || state == sink.Absent {
			continue
		}
		ip, _ := netip.ParseAddr(aws.ToString(t.Target.Id))
		a := netip.AddrPortFrom(ip, uint16(aws.ToInt32(t.Target.Port)))
		if _, claimed := d.claims[a]; claimed {
			d.claims[a], s.Entries[a] = time.Time{}, sink.Entry{Address: a, State: state, Ref: t.Target.AvailabilityZone}
			continue
		}
		s.Taken[a] = state
		if state == sink.Active {
			s.Foreign++
		}
	}
	for a, keepUntil := range d.claims {
		if s.Entries[a].State == sink.Absent && time.Now().After(keepUntil) {
			delete(d.claims, a)
			d.unsaved = true
		}
	}
	if d.unsaved { // a failure must not stop withdrawals; the next Read tries again
		d.unsaved = d.ledger.Save(ctx, slices.Collect(maps.Keys(d.claims))) != nil
	}
	return s, nil
}

// entryState treats a draining target as absent. It stays in that state for the whole deregistration
// delay, 300 s by default, whether or not it has requests.
func entryState(h *types.TargetHealth) sink.EntryState {
	if h == nil {
		return sink.Pending
	}
	switch h.Reason {
	case types.TargetHealthReasonEnumNotRegistered:
		return sink.Absent
	case types.TargetHealthReasonEnumHealthCheckDisabled:
		return sink.Active
	}
	switch h.State {
	case types.TargetHealthStateEnumHealthy:
		return sink.Active
	case types.TargetHealthStateEnumDraining:
		return sink.Absent
	case types.TargetHealthStateEnumUnhealthy, types.TargetHealthStateEnumUnhealthyDraining: // the latter is still registered
		return sink.Unhealthy
	case types.TargetHealthStateEnumUnused:
		return sink.Unused
	}
	return sink.Pending // initial, or its health is unavailable
}

// Put implements [sink.Driver].
func (d *Driver) Put(ctx context.Context, entries []sink.Entry) (failed error) {
	claims := maps.Clone(d.claims)
	var targets []types.TargetDescription
	for _, e := range entries {
		claims[e.Address] = time.Now().Add(visibilityDelay)
		if targets = append(targets, target(e)); d.allZones {
			targets[len(targets)-1].AvailabilityZone = new("all")
		}
	}
	if len(claims) > len(d.claims) {
		if err := d.ledger.Save(ctx, slices.Collect(maps.Keys(claims))); err != nil {
			return err
		}
	}
	d.claims = claims
	for batch := range slices.Chunk(targets, batchSize) {
		failed = cmp.Or(failed, d.registerValid(ctx, batch))
	}
	return failed
}

// registerValid registers targets. One invalid target fails a whole call, so it then splits the batch.
func (d *Driver) registerValid(ctx context.Context, targets []types.TargetDescription) error {
	_, err := d.register(ctx, &elb.RegisterTargetsInput{TargetGroupArn: &d.arn, Targets: targets})
	err = awsconfig.Classify("elasticloadbalancing:RegisterTargets", err)
	if reason, _ := remote.Describe(err); reason != remote.Misconfigured {
		return err
	}
	if half := len(targets) / 2; half > 0 {
		return cmp.Or(d.registerValid(ctx, targets[:half]), d.registerValid(ctx, targets[half:]))
	}
	return &remote.Error{
		Reason: remote.Misconfigured, Err: fmt.Errorf("cannot register %s: %w", *targets[0].Id, err),
		Remedy: "use private addresses, and set allZones if they are outside the target group's VPC",
	}
}

// Remove implements [sink.Driver].
func (d *Driver) Remove(ctx context.Context, entries []sink.Entry) error {
	for batch := range slices.Chunk(entries, batchSize) {
		in := &elb.DeregisterTargetsInput{TargetGroupArn: &d.arn}
		for _, e := range batch {
			in.Targets = append(in.Targets, target(e))
		}
		if _, err := d.deregister(ctx, in); err != nil {
			return awsconfig.Classify("elasticloadbalancing:DeregisterTargets", err)
		}
	}
	return nil
}

func target(e sink.Entry) types.TargetDescription {
	zone, _ := e.Ref.(*string)
	return types.TargetDescription{Id: new(e.Address.Addr().String()), Port: new(int32(e.Address.Port())), AvailabilityZone: zone}
}
