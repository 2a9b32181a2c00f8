package gateway

import (
	"fmt"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/model/naming"
)

// normalizeHostname lowercases a Host header and removes its port and trailing dot. It allocates only
// to change case.
func normalizeHostname(h string) string {
	if strings.HasPrefix(h, "[") { // an IPv6 literal
		if i := strings.IndexByte(h, ']'); i > 0 {
			h = h[:i+1]
		}
	} else if i := strings.LastIndexByte(h, ':'); i >= 0 {
		h = h[:i]
	}
	h = strings.TrimSuffix(h, ".")
	for i := range len(h) {
		if c := h[i]; 'A' <= c && c <= 'Z' {
			return strings.ToLower(h)
		}
	}
	return h
}

func validateHostname(h string) error {
	switch _, _, tagged := naming.CutTag(h); {
	case h == "":
		return fmt.Errorf("host name is empty")
	case len(h) > 253:
		return fmt.Errorf("host name %.40q… is longer than 253 bytes", h)
	case normalizeHostname(h) != h:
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
	for i := range len(s) {
		c := s[i]
		letter := 'a' <= c && c <= 'z' || '0' <= c && c <= '9'
		if !letter && (c != '-' || i == 0 || i == len(s)-1) {
			return fmt.Errorf("DNS label %q may contain only a-z, 0-9 and hyphens, and must not start or end with a hyphen", s)
		}
	}
	return nil
}
