package daemon

import (
	"cmp"
	"crypto/rand"
	"errors"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/base/kubeconfig"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/host/instanceapi"
	"github.com/fairlead-platform/fairlead/internal/host/kube"
)

// runtimeConfig returns the settings of a host that is a Kubernetes runtime, or zero values for any other.
func runtimeConfig(o options.Runtime, dir string, advertise netip.Addr) (_ *kube.Config, api instanceapi.Address, err error) {
	if !o.Enabled {
		return nil, api, nil
	}
	cfg := &kube.Config{ClusterID: o.ClusterID, NameServer: o.NameServer, Domain: o.ClusterDomain, Allow: kube.Policy{
		Namespaces: o.Namespaces, ServiceAccounts: o.ServiceAccounts, NodeLabels: o.NodeLabels, Taints: o.Taints,
		ExtendedResources: o.ExtendedResources, Claims: o.Claims,
	}}
	if cfg.VolumeBytes = int64(o.VolumeSize); o.StorageClass != "" {
		cfg.StorageClass = &o.StorageClass
	}
	if cfg.REST, err = kubeconfig.LoadFile(o.Kubeconfig); err != nil {
		return nil, api, err
	}
	if cfg.ClusterID == "" {
		cfg.ClusterID, err = storedClusterID(dir)
	}
	return cfg, instanceapi.Address{Listen: netip.AddrPortFrom(advertise, o.APIPort).String(), URL: o.APIURL}, err
}

// storedClusterID returns the random ID in a host's directory, and creates it if necessary.
func storedClusterID(dir string) (string, error) {
	path := filepath.Join(dir, "cluster-id")
	id, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		id = []byte(rand.Text())
		err = cmp.Or(os.MkdirAll(dir, 0o700), fsutil.WriteFile(path, id))
	}
	return strings.TrimSpace(string(id)), err
}
