// Package route53 is a sink driver that keeps one weighted A or AAAA record for each IP address.
package route53

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	r53 "github.com/aws/aws-sdk-go-v2/service/route53"
	"github.com/aws/aws-sdk-go-v2/service/route53/types"

	"github.com/fairlead-platform/fairlead/internal/base/awsconfig"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/discovery/sink"
)

const (
	maxWeight = 255
	// maxEntries is half of the quota of weighted records with one name, because replacements are
	// added before their predecessors are removed.
	maxEntries = 50
)

// Driver implements [sink.Driver]. It owns the records whose set identifiers have its mark.
type Driver struct {
	zoneID, name string
	ttl          int64                  // in seconds, for a name that has no other owner
	sharedTTL    map[types.RRType]int64 // of other owners' records, as of the last Read
	owner        sink.Owner
	operations   sink.Operations
	inZone       bool // checkZone has succeeded

	// Method values keep the client's other operations out of the binary.
	list      func(context.Context, *r53.ListResourceRecordSetsInput, ...func(*r53.Options)) (*r53.ListResourceRecordSetsOutput, error)
	change    func(context.Context, *r53.ChangeResourceRecordSetsInput, ...func(*r53.Options)) (*r53.ChangeResourceRecordSetsOutput, error)
	getChange func(context.Context, *r53.GetChangeInput, ...func(*r53.Options)) (*r53.GetChangeOutput, error)
}

// New returns a driver for the records of a hosted zone that have the given name.
func New(cfg aws.Config, zoneID, name string, ttl time.Duration, owner sink.Owner) *Driver {
	c := r53.NewFromConfig(cfg)
	return &Driver{
		zoneID: zoneID, name: canonical(name), ttl: int64(ttl.Seconds()), owner: owner,
		list: c.ListResourceRecordSets, change: c.ChangeResourceRecordSets, getChange: c.GetChange,
	}
}

func canonical(name string) string { return strings.ToLower(strings.TrimSuffix(name, ".")) + "." }

// Read implements [sink.Driver].
func (d *Driver) Read(ctx context.Context) (s sink.Snapshot, err error) {
	if err := d.checkZone(ctx); err != nil {
		return s, err
	}
	unfinished, err := d.operations.Unfinished(func(id string) (bool, error) { return d.finished(ctx, id) })
	if err != nil {
		return s, err
	}
	records, err := d.listRecords(ctx)
	if err != nil {
		return s, err
	}
	linger := d.noteTTLs(records)
	s.Traits = sink.Traits{MaxWeight: maxWeight, MaxEntries: maxEntries, FixedPort: true, OmitsPort: true, Linger: linger}
	s.Entries = map[netip.AddrPort]sink.Entry{}
	for _, r := range records {
		a, owned := d.owner.ParseName(aws.ToString(r.SetIdentifier))
		switch isAddress := r.Type == types.RRTypeA || r.Type == types.RRTypeAaaa; {
		case r.Type == types.RRTypeAaaa && r.Weight == nil:
			s.NoIPv6 = true
		case r.Type == types.RRTypeCname, isAddress && r.Weight == nil:
			return s, remote.Errorf(remote.NameCollision, "convert it to a weighted A or AAAA record, or choose another name",
				"%s already has a record of type %s that cannot coexist with weighted records", d.name, r.Type)
		case !isAddress:
		case owned && r.Type == recordType(a):
			s.Entries[a] = sink.Entry{
				Address: a, Weight: int(*r.Weight), State: sink.Active, Ref: r,
				Drifted: aws.ToInt64(r.TTL) != d.ttlOf(r.Type) || len(r.ResourceRecords) != 1 || aws.ToString(r.ResourceRecords[0].Value) != a.Addr().String(),
			}
		default:
			s.Foreign++
		}
	}
	maps.Copy(s.Entries, unfinished)
	return s, nil
}

// noteTTLs records the TTLs of other owners' weighted records, and returns how long resolvers may cache any of the name's.
func (d *Driver) noteTTLs(records []types.ResourceRecordSet) time.Duration {
	d.sharedTTL = map[types.RRType]int64{}
	longest := d.ttl
	for _, r := range records {
		if r.Weight == nil || r.TTL == nil || r.Type != types.RRTypeA && r.Type != types.RRTypeAaaa { // an alias has no TTL
			continue
		}
		longest = max(longest, *r.TTL)
		if _, owned := d.owner.ParseName(aws.ToString(r.SetIdentifier)); !owned {
			d.sharedTTL[r.Type] = *r.TTL
		}
	}
	return time.Duration(longest) * time.Second
}

// ttlOf returns the TTL for records of a type. Route 53 gives all weighted records of one name and type the TTL that was
// written last, so any other than the existing one would change the other owners' records.
func (d *Driver) ttlOf(t types.RRType) int64 {
	if ttl, shared := d.sharedTTL[t]; shared {
		return ttl
	}
	return d.ttl
}

// checkZone verifies once that the name is in the zone. A listing starts with the zone's own name, so this
// needs no other permission.
func (d *Driver) checkZone(ctx context.Context) error {
	if d.inZone {
		return nil
	}
	page, err := d.list(ctx, &r53.ListResourceRecordSetsInput{HostedZoneId: &d.zoneID, MaxItems: aws.Int32(1)})
	if err != nil || len(page.ResourceRecordSets) == 0 {
		return awsconfig.Classify("route53:ListResourceRecordSets", err)
	}
	zone := canonical(aws.ToString(page.ResourceRecordSets[0].Name))
	if d.inZone = strings.HasSuffix("."+d.name, "."+zone); !d.inZone {
		return remote.Errorf(remote.Misconfigured, "use a name in that zone, or another zone's ID",
			"%s is not in the hosted zone %s (%s)", d.name, d.zoneID, zone)
	}
	return nil
}

// listRecords returns the records with the driver's name. A listing starts there and continues to the
// end of the zone.
func (d *Driver) listRecords(ctx context.Context) (records []types.ResourceRecordSet, err error) {
	for in := (&r53.ListResourceRecordSetsInput{HostedZoneId: &d.zoneID, StartRecordName: &d.name}); ; {
		page, err := d.list(ctx, in)
		if err != nil {
			return nil, awsconfig.Classify("route53:ListResourceRecordSets", err)
		}
		for _, r := range page.ResourceRecordSets {
			if canonical(aws.ToString(r.Name)) == d.name {
				records = append(records, r)
			}
		}
		if !page.IsTruncated || canonical(aws.ToString(page.NextRecordName)) != d.name {
			return records, nil
		}
		in.StartRecordType, in.StartRecordIdentifier = page.NextRecordType, page.NextRecordIdentifier
	}
}

// finished reports whether a change has reached all of Route 53's name servers.
func (d *Driver) finished(ctx context.Context, id string) (bool, error) {
	out, err := d.getChange(ctx, &r53.GetChangeInput{Id: &id})
	if _, expired := errors.AsType[*types.NoSuchChange](err); expired {
		return true, nil
	}
	return err == nil && out.ChangeInfo != nil && out.ChangeInfo.Status == types.ChangeStatusInsync, awsconfig.Classify("route53:GetChange", err)
}

func recordType(a netip.AddrPort) types.RRType {
	if a.Addr().Is6() {
		return types.RRTypeAaaa
	}
	return types.RRTypeA
}

// Put implements [sink.Driver].
func (d *Driver) Put(ctx context.Context, entries []sink.Entry) error {
	var written []sink.Entry
	for _, e := range entries {
		e.Ref = types.ResourceRecordSet{
			Name: &d.name, Type: recordType(e.Address), SetIdentifier: new(d.owner.EntryName(e.Address)), Weight: new(int64(e.Weight)),
			TTL: new(d.ttlOf(recordType(e.Address))), ResourceRecords: []types.ResourceRecord{{Value: new(e.Address.Addr().String())}},
		}
		written = append(written, e)
	}
	return d.submit(ctx, types.ChangeActionUpsert, written, d.operations.StartPut)
}

// Remove implements [sink.Driver].
func (d *Driver) Remove(ctx context.Context, entries []sink.Entry) error {
	return d.submit(ctx, types.ChangeActionDelete, entries, d.operations.StartRemove)
}

// submit applies an action to the entries' records, in one atomic change.
func (d *Driver) submit(ctx context.Context, action types.ChangeAction, entries []sink.Entry, started func(id string, e sink.Entry)) error {
	batch := &types.ChangeBatch{}
	for _, e := range entries {
		batch.Changes = append(batch.Changes, types.Change{Action: action, ResourceRecordSet: new(e.Ref.(types.ResourceRecordSet))})
	}
	out, err := d.change(ctx, &r53.ChangeResourceRecordSetsInput{HostedZoneId: &d.zoneID, ChangeBatch: batch})
	if err != nil || out.ChangeInfo == nil {
		return awsconfig.Classify("route53:ChangeResourceRecordSets", err)
	}
	for _, e := range entries {
		started(aws.ToString(out.ChangeInfo.Id), e)
	}
	return nil
}
