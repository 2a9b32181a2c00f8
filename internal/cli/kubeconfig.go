package cli

import (
	"cmp"
	"fmt"
	"path/filepath"

	"sigs.k8s.io/yaml"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/userfile"
)

// kubeconfigFile is a kubeconfig whose entries are passed on without being interpreted. The control plane
// validates them. Kubernetes' own loader would add a tenth to the size of the client.
type kubeconfigFile struct {
	APIVersion     string            `json:"apiVersion"`
	Kind           string            `json:"kind"`
	CurrentContext string            `json:"current-context"`
	Contexts       []kubeconfigEntry `json:"contexts"`
	Clusters       []kubeconfigEntry `json:"clusters"`
	Users          []kubeconfigEntry `json:"users"`
}

type kubeconfigEntry struct {
	Name    string         `json:"name"`
	Context map[string]any `json:"context,omitempty"`
	Cluster map[string]any `json:"cluster,omitempty"`
	User    map[string]any `json:"user,omitempty"`
}

// embedKubeconfig returns one context of a kubeconfig file, with the certificates that it refers to
// included. An empty context selects the current one.
func embedKubeconfig(path, context string) (string, error) {
	text, err := userfile.Read(path, userfile.MaxManifestBytes)
	if err == nil {
		_, err = userfile.Mapping(path, text) // for its checks
	}
	var file kubeconfigFile
	if err == nil {
		err = yaml.Unmarshal(text, &file)
	}
	if err == nil {
		err = file.reduce(cmp.Or(context, file.CurrentContext), filepath.Dir(path))
	}
	if err != nil {
		return "", errcode.New(errcode.Invalid, "check it with: kubectl --kubeconfig FILE get services", "invalid kubeconfig: %w", err)
	}
	text, err = yaml.Marshal(file)
	return string(text), err
}

// reduce drops what the context does not use, and replaces paths, which may be relative to dir, with contents.
func (f *kubeconfigFile) reduce(context, dir string) error {
	keep := func(kind string, entries *[]kubeconfigEntry, name any) error {
		for _, e := range *entries {
			if e.Name == name {
				*entries = []kubeconfigEntry{e}
				return cmp.Or(embedFile(e.Cluster, "certificate-authority", dir),
					embedFile(e.User, "client-certificate", dir), embedFile(e.User, "client-key", dir))
			}
		}
		return fmt.Errorf("it has no %s %q", kind, name)
	}
	f.APIVersion, f.Kind, f.CurrentContext = "v1", "Config", context
	if err := keep("context", &f.Contexts, context); err != nil {
		return err
	}
	names := f.Contexts[0].Context
	if names["user"] == nil || names["user"] == "" {
		f.Users = nil
	} else if err := keep("user", &f.Users, names["user"]); err != nil {
		return err
	}
	return keep("cluster", &f.Clusters, cmp.Or(names["cluster"], any("")))
}

func embedFile(fields map[string]any, name, dir string) (err error) {
	path, _ := fields[name].(string)
	if path == "" {
		return nil
	}
	if !filepath.IsAbs(path) {
		path = filepath.Join(dir, path)
	}
	delete(fields, name)
	fields[name+"-data"], err = userfile.Read(path, userfile.MaxSettingsBytes) // encoded as base64
	return err
}
