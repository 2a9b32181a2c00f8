// Package cloudmap is a sink driver that registers instances in an AWS Cloud Map service.
package cloudmap

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"strconv"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	sd "github.com/aws/aws-sdk-go-v2/service/servicediscovery"
	"github.com/aws/aws-sdk-go-v2/service/servicediscovery/types"

	"github.com/fairlead-platform/fairlead/internal/base/awsconfig"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/discovery/sink"
)

// Driver implements [sink.Driver]. It owns the instances whose IDs have its mark.
type Driver struct {
	serviceID  string
	owner      sink.Owner
	operations sink.Operations

	// Method values keep the client's other operations out of the binary.
	getService   func(context.Context, *sd.GetServiceInput, ...func(*sd.Options)) (*sd.GetServiceOutput, error)
	getOperation func(context.Context, *sd.GetOperationInput, ...func(*sd.Options)) (*sd.GetOperationOutput, error)
	list         func(context.Context, *sd.ListInstancesInput, ...func(*sd.Options)) (*sd.ListInstancesOutput, error)
	register     func(context.Context, *sd.RegisterInstanceInput, ...func(*sd.Options)) (*sd.RegisterInstanceOutput, error)
	deregister   func(context.Context, *sd.DeregisterInstanceInput, ...func(*sd.Options)) (*sd.DeregisterInstanceOutput, error)
}

// New returns a driver for the Cloud Map service with this ID.
func New(cfg aws.Config, serviceID string, owner sink.Owner) *Driver {
	c := sd.NewFromConfig(cfg)
	return &Driver{
		serviceID: serviceID, owner: owner,
		getService: c.GetService, getOperation: c.GetOperation, list: c.ListInstances, register: c.RegisterInstance, deregister: c.DeregisterInstance,
	}
}

// Read implements [sink.Driver].
func (d *Driver) Read(ctx context.Context) (s sink.Snapshot, err error) {
	if s.Traits, err = d.readTraits(ctx); err != nil {
		return s, err
	}
	unfinished, err := d.operations.Unfinished(func(id string) (bool, error) { return d.finished(ctx, id) })
	if err != nil {
		return s, err
	}
	s.Entries = map[netip.AddrPort]sink.Entry{}
	for in := (&sd.ListInstancesInput{ServiceId: &d.serviceID}); ; {
		page, err := d.list(ctx, in)
		if err != nil {
			return s, awsconfig.Classify("servicediscovery:ListInstances", err)
		}
		for _, instance := range page.Instances {
			a, owned := d.owner.ParseName(aws.ToString(instance.Id))
			if !owned {
				s.Foreign++
				continue
			}
			e := sink.Entry{Address: a, State: sink.Active}
			for key, value := range attributes(a) {
				e.Drifted = e.Drifted || instance.Attributes[key] != value
			}
			s.Entries[a] = e
		}
		if in.NextToken = page.NextToken; aws.ToString(in.NextToken) == "" {
			maps.Copy(s.Entries, unfinished)
			return s, nil
		}
	}
}

// readTraits derives the traits from the DNS records that Cloud Map creates for each instance, if any.
func (d *Driver) readTraits(ctx context.Context) (t sink.Traits, err error) {
	out, err := d.getService(ctx, &sd.GetServiceInput{Id: &d.serviceID})
	if err != nil {
		return t, awsconfig.Classify("servicediscovery:GetService", err)
	}
	if out.Service == nil || out.Service.DnsConfig == nil {
		return t, nil
	}
	has := map[types.RecordType]bool{}
	for _, r := range out.Service.DnsConfig.DnsRecords {
		has[r.Type], t.Linger = true, max(t.Linger, time.Duration(aws.ToInt64(r.TTL))*time.Second)
	}
	t.NoIPv4, t.NoIPv6 = has[types.RecordTypeAaaa], has[types.RecordTypeA]
	t.FixedPort = len(has) > 0 && !has[types.RecordTypeSrv]
	if has[types.RecordTypeCname] || t.NoIPv4 && t.NoIPv6 {
		return t, remote.Errorf(remote.Misconfigured, "use a Cloud Map service with SRV, A or AAAA records, or without DNS records",
			"the Cloud Map service needs a host name or two addresses for each instance")
	}
	return t, nil
}

func (d *Driver) finished(ctx context.Context, id string) (bool, error) {
	out, err := d.getOperation(ctx, &sd.GetOperationInput{OperationId: &id})
	switch _, expired := errors.AsType[*types.OperationNotFound](err); {
	case expired:
		return true, nil
	case err != nil:
		return false, awsconfig.Classify("servicediscovery:GetOperation", err)
	case out.Operation == nil:
		return true, nil
	case out.Operation.Status == types.OperationStatusFail:
		return true, remote.Errorf(remote.Misconfigured, "check the Cloud Map service's quotas, and the Route 53 permissions in the IAM policy",
			"the Cloud Map operation %s failed: %s", id, aws.ToString(out.Operation.ErrorMessage))
	}
	return out.Operation.Status == types.OperationStatusSuccess, nil
}

func attributes(a netip.AddrPort) map[string]string {
	key := "AWS_INSTANCE_IPV4"
	if a.Addr().Is6() {
		key = "AWS_INSTANCE_IPV6"
	}
	return map[string]string{key: a.Addr().String(), "AWS_INSTANCE_PORT": strconv.Itoa(int(a.Port()))}
}

// inProgress reports whether a call failed because the instance has an unfinished operation.
func inProgress(err error) bool {
	_, ok := errors.AsType[*types.DuplicateRequest](err)
	return ok
}

// Put implements [sink.Driver].
func (d *Driver) Put(ctx context.Context, entries []sink.Entry) error {
	for _, e := range entries {
		out, err := d.register(ctx, &sd.RegisterInstanceInput{
			ServiceId: &d.serviceID, InstanceId: new(d.owner.EntryName(e.Address)), Attributes: attributes(e.Address),
		})
		if err == nil {
			d.operations.StartPut(aws.ToString(out.OperationId), e)
		} else if !inProgress(err) {
			return awsconfig.Classify("servicediscovery:RegisterInstance", err)
		}
	}
	return nil
}

// Remove implements [sink.Driver].
func (d *Driver) Remove(ctx context.Context, entries []sink.Entry) error {
	for _, e := range entries {
		out, err := d.deregister(ctx, &sd.DeregisterInstanceInput{ServiceId: &d.serviceID, InstanceId: new(d.owner.EntryName(e.Address))})
		if _, gone := errors.AsType[*types.InstanceNotFound](err); err == nil {
			d.operations.StartRemove(aws.ToString(out.OperationId), e)
		} else if !gone && !inProgress(err) {
			return awsconfig.Classify("servicediscovery:DeregisterInstance", err)
		}
	}
	return nil
}
