package resolver

import (
	"os"
	"strings"
)

// EnvHostLoopback is the environment variable that holds the IP address at which a container reaches
// its host's 127.0.0.1. A Fairlead host sets it.
const EnvHostLoopback = "FAIRLEAD_HOST_LOOPBACK"

var hostLoopback = os.Getenv(EnvHostLoopback)

// DialAddress returns the address at which this program reaches an endpoint whose address in a view is
// address. They differ only for "127.0.0.1:PORT" in a container; see [EnvHostLoopback]. [Pick.Address]
// already applies it.
func DialAddress(address string) string {
	if hostLoopback == "" {
		return address
	}
	if port, ok := strings.CutPrefix(address, "127.0.0.1:"); ok {
		return hostLoopback + ":" + port
	}
	return address
}
