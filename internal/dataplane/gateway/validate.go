package gateway

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/model/naming"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
)

// ValidateRoute returns an error if the gateway cannot serve r. The route client rejects invalid
// routes individually and applies the rest.
func ValidateRoute(r routetable.Route) error {
	if err := validateDNSLabel(r.Service); err != nil {
		return fmt.Errorf("service name: %w", err)
	}
	if r.Deleted {
		return nil
	}
	for i, h := range r.Hosts {
		if err := validateHostname(h); err != nil {
			return err
		}
		if slices.Contains(r.Hosts[:i], h) {
			return fmt.Errorf("host name %q is declared twice", h)
		}
	}
	if l := r.Limits; l.MaxWaiting < 0 || l.FirstByte < 0 || l.Drain < 0 {
		return errors.New("the queue limit, first-byte timeout and drain timeout must not be negative")
	}
	return validateSplits(r.Splits)
}

func validateSplits(splits []routetable.Split) error {
	total, tags := 0, map[string]bool{}
	groups := map[string]routetable.Split{} // latest split of each request group
	for _, s := range splits {
		switch previous, shared := groups[s.Group]; {
		case s.Group == "":
			return fmt.Errorf("the split for revision %q has no request group", s.Revision)
		case s.Percent < 0 || s.Percent > 100:
			return fmt.Errorf("the split for revision %q is %d%%: must be between 0 and 100", s.Revision, s.Percent)
		case len(s.Allowed) == 0:
			return fmt.Errorf("request group %q has no allowed revisions", s.Group)
		case slices.Contains(s.Allowed, ""):
			return fmt.Errorf("request group %q has an empty name in its allowed revisions", s.Group)
		case shared && !(slices.Equal(previous.Allowed, s.Allowed) && slices.Equal(previous.RevisionUIDs, s.RevisionUIDs)):
			return fmt.Errorf("group %q is shared by splits that allow different revisions", s.Group)
		case tags[s.Tag] && s.Tag != "":
			return fmt.Errorf("duplicate tag %q", s.Tag)
		}
		if s.Tag != "" {
			if err := validateDNSLabel(s.Tag); err != nil {
				return fmt.Errorf("tag: %w", err)
			}
			if strings.Contains(s.Tag, naming.TagSeparator) {
				return fmt.Errorf("tag %q must not contain %q", s.Tag, naming.TagSeparator)
			}
		}
		tags[s.Tag] = true
		groups[s.Group] = s
		total += s.Percent
	}
	if total != 100 && total != 0 {
		return fmt.Errorf("traffic percentages add up to %d, not 100", total)
	}
	return nil
}
