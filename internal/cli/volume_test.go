package cli

import (
	"context"
	"io"
	"strings"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
)

type volumeLister struct {
	fairleadv1connect.VolumeAPIServiceClient
	names string // each is NAME, or NAME/HOST/PROBLEM
}

func (l volumeLister) ListVolumes(context.Context, *pb.ListVolumesRequest) (*pb.ListVolumesResponse, error) {
	out := &pb.ListVolumesResponse{}
	for name := range strings.FieldsSeq(l.names) {
		parts := strings.Split(name+"//", "/")
		out.Volumes = append(out.Volumes, &pb.VolumeStatus{Name: parts[0], Host: parts[1], Problem: parts[2], Managed: true})
	}
	return out, nil
}

func (volumeLister) DeleteVolume(context.Context, *pb.DeleteVolumeRequest) (*pb.DeleteVolumeResponse, error) {
	return &pb.DeleteVolumeResponse{}, nil
}

func TestVolume_MessagesNameTheCopyThatTakesOver(t *testing.T) {
	for _, tc := range []struct{ volumes, retired, deleted string }{
		{"x/a/HostRetired y/b/UnusedCopy", "volume import x", "volume x deleted"},
		{"x/a/HostRetired x/b/UnusedCopy", "volume delete x --force", "uses the copy on host b"},
	} {
		var out strings.Builder
		c, cl := &invocation{ctx: t.Context()}, &client{volumes: volumeLister{names: tc.volumes}}
		c.env.Stderr, c.out = &out, &printer{Writer: &out, format: "table"}
		warnOfLostVolumes(c, cl, "a")
		err := (&volumeDeleteCmd{volumeArg{"volume/x"}, true}).Run(c, cl)
		if err != nil || !strings.Contains(out.String(), tc.retired) || !strings.Contains(out.String(), tc.deleted) {
			t.Errorf("%+v: got %q and error %v", tc, &out, err)
		}
	}
}

func TestVolumeArg_NeverExpandsANameToRemoveData(t *testing.T) {
	for _, tc := range []struct {
		arg, existing string
		removesData   bool
		want          string // empty if it is refused
	}{
		{"pg_data", "shop-pg-data", false, "shop-pg-data"},
		{"data", "shop-data", true, ""},
		{"shop-data", "shop-data data", true, "shop-data"},
		{"data", "data", true, "data"},
		{"data", "shop-data data", false, ""},
		{"data", "shop-data data", true, ""},
		{"volume/data", "shop-data data", true, "data"},
		{"new", "shop-data", false, "new"},
	} {
		c := &invocation{ctx: t.Context()}
		c.env.Stderr, c.env.Getenv = io.Discard, func(string) string { return "shop" }
		arg := volumeArg{tc.arg}
		err := arg.resolve(c, &client{volumes: volumeLister{names: tc.existing}}, tc.removesData)
		if (err != nil) != (tc.want == "") || err == nil && arg.Name != tc.want {
			t.Errorf("%+v: got %q and error %v", tc, arg.Name, err)
		}
	}
}
