package gateway

import (
	"os"
	"strings"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

// thisProcess identifies the gateway process, so that a host on the same machine can reliably detect
// its exit. It returns nil if /proc is unavailable.
func thisProcess() *pb.GatewayProcess {
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return nil
	}
	namespace, err := os.Readlink("/proc/self/ns/pid")
	if err != nil {
		return nil
	}
	return &pb.GatewayProcess{Boot: strings.TrimSpace(string(boot)), Namespace: namespace, Pid: int32(os.Getpid())}
}
