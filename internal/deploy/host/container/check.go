package container

import (
	"cmp"
	"context"
	"io"
	"os"

	"github.com/fairlead-platform/fairlead/internal/deploy/host/container/userns"
)

type mountCheck struct {
	Dir string
	IDs userns.Mapping
}

var checkMounts = userns.Func[mountCheck, struct{}]{
	Name: "fairlead-container-check",
	Body: func(c mountCheck, _ io.Reader) (struct{}, error) {
		b := bundle{IDs: c.IDs, Layers: []string{"layer"}}
		if !c.IDs.Rootless {
			b.Block = userns.FirstBlockID
		}
		if err := cmp.Or(os.Chdir(c.Dir), os.Mkdir("layer", 0o755)); err != nil {
			return struct{}{}, err
		}
		return struct{}{}, b.mountRoot()
	},
}

func init() { checkMounts.Serve() }

// CheckMounts returns an error if this user cannot mount images that are stored in the existing
// directory dir. It tries that in a temporary subdirectory.
func CheckMounts(ctx context.Context, ids userns.Mapping, dir string) error {
	tmp, err := os.MkdirTemp(dir, ".check-")
	if err != nil {
		return err
	}
	_, err = checkMounts.Call(ctx, ids, mountCheck{tmp, ids}, userns.Stdio{})
	return cmp.Or(err, userns.RemoveAll(tmp))
}
