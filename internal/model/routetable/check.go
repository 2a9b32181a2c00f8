package routetable

import (
	"errors"
	"fmt"
	"strings"
)

// Validate returns an error if the route is invalid. It is suitable for [ApplyOptions.Validate].
func (r Route) Validate() error {
	for _, h := range r.Hosts {
		if h == "" || h != strings.ToLower(h) || strings.ContainsAny(h, ":/ ") {
			return fmt.Errorf("host name %q must be lower case and have no port", h)
		}
	}
	if len(r.Splits) == 0 {
		return nil
	}
	sum := 0
	tags := map[string]bool{}
	for _, s := range r.Splits {
		if err := s.check(); err != nil {
			return err
		}
		if s.Tag != "" && tags[s.Tag] {
			return fmt.Errorf("tag %q is used by more than one traffic split", s.Tag)
		}
		tags[s.Tag] = true
		sum += s.Percent
	}
	if sum != 100 && sum != 0 { // 0 means that the splits are reachable only by tag
		return fmt.Errorf("traffic percentages add up to %d, not 100", sum)
	}
	if l := r.Limits; l.MaxWaiting < 0 || l.FirstByte < 0 || l.Drain < 0 {
		return errors.New("route limits must not be negative")
	}
	return nil
}

func (s Split) check() error {
	switch {
	case s.Percent < 0 || s.Percent > 100:
		return fmt.Errorf("traffic percentage %d is not between 0 and 100", s.Percent)
	case s.Group == "":
		return fmt.Errorf("traffic split for revision %q has no request group", s.Revision)
	case len(s.Allowed) == 0:
		return fmt.Errorf("traffic split for revision %q has no allowed revisions", s.Revision)
	}
	return nil
}
