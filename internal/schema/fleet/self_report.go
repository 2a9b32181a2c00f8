package fleet

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
)

// SelfReport is the health that an instance reports about itself. It can make the instance count as
// less healthy, but never as more healthy. The zero value has no effect.
type SelfReport struct {
	Unready      bool               `json:"unready,omitempty"`
	Draining     bool               `json:"draining,omitempty"`
	Dependencies []DependencyReport `json:"dependencies,omitempty"` // sorted by name
}

// DependencyReport is the health of one dependency, as reported by an instance.
type DependencyReport struct {
	Name     string `json:"name"`
	Degraded int    `json:"degraded"` // from 0 (healthy) to 1000
	Detail   string `json:"detail,omitempty"`
}

// Limits on a self-report. Lengths are in bytes.
const (
	maxDependencies = 64
	maxNameLength   = 100
	maxDetailLength = 200
)

// Equal reports whether two self-reports are identical.
func (r SelfReport) Equal(other SelfReport) bool {
	return r.Unready == other.Unready && r.Draining == other.Draining && slices.Equal(r.Dependencies, other.Dependencies)
}

// Validate returns an error if the self-report is invalid.
func (r SelfReport) Validate() error {
	if len(r.Dependencies) > maxDependencies {
		return fmt.Errorf("too many dependencies: %d (maximum %d)", len(r.Dependencies), maxDependencies)
	}
	for i, d := range r.Dependencies {
		switch {
		case d.Name == "" || len(d.Name) > maxNameLength || strings.ContainsFunc(d.Name, func(r rune) bool { return r < ' ' }):
			return fmt.Errorf("dependency names must be 1 to %d bytes long and contain no control characters", maxNameLength)
		case i > 0 && r.Dependencies[i-1].Name >= d.Name:
			return fmt.Errorf("dependency %q is duplicated or not sorted by name", d.Name)
		case d.Degraded < 0 || d.Degraded > 1000:
			return fmt.Errorf("dependency %q: degraded must be between 0 and 1", d.Name)
		case len(d.Detail) > maxDetailLength:
			return fmt.Errorf("dependency %q: detail must be at most %d bytes", d.Name, maxDetailLength)
		}
	}
	return nil
}

// Thousandths converts a fraction between 0 and 1 to an integer between 0 and 1000.
func Thousandths(fraction float64) (int, error) {
	if math.IsNaN(fraction) || fraction < 0 || fraction > 1 {
		return 0, errors.New("value must be between 0 and 1")
	}
	return int(math.Round(fraction * 1000)), nil
}
