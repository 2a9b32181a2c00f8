package awspoll

import (
	"strconv"

	"github.com/fairlead-platform/fairlead/internal/model/naming"
	"github.com/fairlead-platform/fairlead/internal/platform/remote"
)

// The tags with which a resource opts in to discovery.
const (
	ServiceTag = "fairlead.dev/service"
	PortTag    = "fairlead.dev/port"
)

// CheckService validates the value of ServiceTag.
func CheckService(value string) error {
	if err := naming.CheckServiceName(value); err != nil {
		return remote.Errorf(remote.Misconfigured, "use lower-case letters, digits and dashes", "invalid tag %s: %w", ServiceTag, err)
	}
	return nil
}

// ParsePort parses the value of PortTag as a number.
func ParsePort(value string) (int32, error) {
	port, err := strconv.ParseUint(value, 10, 16)
	if err == nil && port != 0 {
		return int32(port), nil
	}
	const remedy = "set the tag " + PortTag + " to the port on which the service listens"
	if value == "" {
		return 0, remote.Errorf(remote.Misconfigured, remedy, "the tag %s is missing", PortTag)
	}
	return 0, remote.Errorf(remote.Misconfigured, remedy, "invalid tag %s: %q is not a port", PortTag, value)
}
