package host

import (
	"testing"

	"google.golang.org/protobuf/proto"
)

func TestInstanceReport_ReplacesInvalidUTF8(t *testing.T) {
	t.Parallel()
	if _, err := proto.Marshal(instanceReport(&instance{detail: "503 caf\xe9"}, nil)); err != nil {
		t.Error(err)
	}
}
