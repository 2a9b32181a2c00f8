package options

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// RegionName is the name of a region, or empty.
type RegionName string

// Validate rejects a non-empty region name that is not a DNS label.
func (r RegionName) Validate() error {
	if r != "" && !naming.IsDNSLabel(string(r)) {
		return fmt.Errorf("invalid region %q: use up to 63 lowercase letters, digits and hyphens", r)
	}
	return nil
}

// Period is a whole number of hours, days or years, such as 36h, 90d or 5y.
type Period time.Duration

// UnmarshalText parses a period. Years are rounded up to include leap days.
func (p *Period) UnmarshalText(text []byte) error {
	const maxHours = 100 * 366 * 24
	split := max(len(text)-1, 0)
	n, err := strconv.ParseUint(string(text[:split]), 10, 32)
	hours := map[string]uint64{"h": n, "d": n * 24, "y": (n*365 + (n+3)/4) * 24}[string(text[split:])]
	if err != nil || hours == 0 || hours > maxHours {
		return fmt.Errorf("invalid period %q: use hours, days or years between 1h and 100y, such as 36h, 90d or 5y", text)
	}
	*p = Period(time.Duration(hours) * time.Hour)
	return nil
}

// Range is an inclusive range of IDs or ports, written as FIRST-LAST or as one number.
type Range struct{ First, Last uint32 }

// UnmarshalText parses a range.
func (r *Range) UnmarshalText(text []byte) error {
	from, to, isRange := strings.Cut(string(text), "-")
	if !isRange {
		to = from
	}
	first, firstErr := strconv.ParseUint(from, 10, 31)
	last, lastErr := strconv.ParseUint(to, 10, 31)
	if firstErr != nil || lastErr != nil || first == 0 || first > last {
		return fmt.Errorf("invalid range %q: use two positive numbers, such as 20000-20999", text)
	}
	*r = Range{First: uint32(first), Last: uint32(last)}
	return nil
}

// MilliCPU is a number of thousandths of a core, written as a Kubernetes quantity.
type MilliCPU int64

// UnmarshalText parses a quantity.
func (m *MilliCPU) UnmarshalText(text []byte) error {
	n, err := manifest.ParseCPU(string(text))
	*m = MilliCPU(n)
	return err
}

// Bytes is a number of bytes, written as a Kubernetes quantity.
type Bytes int64

// UnmarshalText parses a quantity.
func (m *Bytes) UnmarshalText(text []byte) error {
	bytes, err := manifest.ParseMemory(string(text))
	*m = Bytes(bytes)
	return err
}
