package service

import (
	"cmp"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// Limits on the desired state.
const (
	MaxInstances = 10_000
	maxHostNames = 100
)

// Validate returns an error if the desired state is invalid.
func (d Desired) Validate() error {
	if err := naming.CheckServiceName(d.Service); err != nil {
		return err
	}
	if d.Deleted {
		return nil
	}
	if err := cmp.Or(CheckApplication(d.Service, d.Template.Application), d.checkPool(), d.Autoscaling.validate(d.Template)); err != nil {
		return err
	}
	if d.Instances < 0 || d.Instances > MaxInstances {
		return naming.Invalidf("choose a count in that range; 0 stops the workload",
			"invalid instance count %d: must be between 0 and %d", d.Instances, MaxInstances)
	}
	return cmp.Or(
		d.checkHostNames(), naming.CheckLabels(d.Labels), naming.CheckAnnotations(d.Annotations),
		d.checkTrafficPercentsAndTags(), d.Template.Metadata.Validate(d.Service), d.Template.Validate(),
		d.CheckInstanceCount(d.Template),
	)
}

func (d Desired) checkHostNames() error {
	if len(d.HostNames) > maxHostNames {
		return naming.Invalidf("", "too many host names: %d (the limit is %d per service)", len(d.HostNames), maxHostNames)
	}
	for _, h := range d.HostNames {
		if _, err := normalizeHostAndPath(d.Service, h); err != nil {
			return err
		}
	}
	return nil
}

func (d Desired) checkTrafficPercentsAndTags() error {
	sum, tags := 0, map[string]bool{}
	for _, t := range targetsOrLatest(d.Traffic) {
		if t.Percent < 0 || t.Percent > 100 {
			return naming.Invalidf("", "invalid traffic percentage %d: must be between 0 and 100", t.Percent)
		}
		sum += t.Percent
		if t.Tag == "" {
			continue
		}
		if err := naming.CheckTag(d.Service, t.Tag); err != nil {
			return err
		}
		if tags[t.Tag] {
			return naming.Invalidf("", "tag %q is assigned to more than one revision", t.Tag)
		}
		tags[t.Tag] = true
	}
	if sum != 100 {
		return naming.Invalidf("", "traffic percentages add up to %d, not 100", sum)
	}
	return nil
}
