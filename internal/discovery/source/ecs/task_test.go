package ecs

import (
	"testing"

	"github.com/aws/aws-sdk-go-v2/service/ecs/types"

	"github.com/fairlead-platform/fairlead/internal/discovery/source/awspoll"
	"github.com/fairlead-platform/fairlead/view"
)

func TestNewInstance_TakesTheProtocolOfItsPort(t *testing.T) {
	ports := []types.PortMapping{
		{ContainerPort: new(int32(80))},
		{ContainerPort: new(int32(81)), AppProtocol: types.ApplicationProtocolGrpc},
		{ContainerPort: new(int32(82)), Name: new("h2c")},
	}
	for port, want := range map[string]view.Protocol{"80": "", "81": view.GRPC, "h2c": view.HTTP2, "83": ""} {
		def := definition{tags: map[string]string{awspoll.ServiceTag: "web", awspoll.PortTag: port}, ports: ports, hostNetwork: true}
		if got, err := newInstance(&types.Task{}, def, "10.0.0.1"); err != nil || got.Protocol != want || !got.Ephemeral {
			t.Errorf("port %s: got %+v, %v; want an ephemeral instance with protocol %q", port, got, err, want)
		}
	}
}
