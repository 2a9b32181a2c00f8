package routing

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

// Validate returns an error if a gateway cannot serve r. The route client rejects invalid
// routes individually and applies the rest.
func (r Route) Validate() error {
	if r.Rules != "" {
		sets, err := rules.Decode(r.Rules)
		if err == nil && (len(sets) != 1 || sets[0].Name != r.Service || naming.IsDNSLabel(r.Service)) {
			return fmt.Errorf("the entry %q does not hold the rules of that name", r.Service)
		}
		return err
	}
	if err := validateDNSLabel(r.Service); err != nil {
		return fmt.Errorf("service name: %w", err)
	}
	if r.Deleted {
		return nil
	}
	for i, h := range r.Hosts {
		host, _ := naming.CutPath(h)
		if err := validateHostname(host); err != nil {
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

func validateSplits(splits []Split) error {
	total, tags := 0, map[string]bool{}
	groups := map[string]Split{} // latest split of each request group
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

func validateHostname(h string) error {
	switch _, _, tagged := naming.CutTag(h); {
	case h == "":
		return fmt.Errorf("host name is empty")
	case len(h) > 253:
		return fmt.Errorf("host name %.40q… is longer than 253 bytes", h)
	case h != strings.ToLower(h) || strings.Contains(h, ":") || strings.HasSuffix(h, "."):
		return fmt.Errorf("host name %q must be lowercase, with no port or trailing dot", h)
	case tagged:
		return fmt.Errorf("host name %q has the form TAG---NAME, which is reserved for tags", h)
	}
	for label := range strings.SplitSeq(strings.TrimPrefix(h, naming.WildcardPrefix), ".") {
		if err := validateDNSLabel(label); err != nil {
			return fmt.Errorf("host name %q: %w", h, err)
		}
	}
	return nil
}

func validateDNSLabel(s string) error {
	if s == "" || len(s) > 63 {
		return fmt.Errorf("label %.40q must have 1 to 63 bytes", s)
	}
	if !naming.IsDNSLabel(s) {
		return fmt.Errorf("DNS label %q may contain only a-z, 0-9 and hyphens, and must not start or end with a hyphen", s)
	}
	return nil
}
