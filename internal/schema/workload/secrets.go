package workload

import (
	"bytes"
	"cmp"
	"maps"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// MaxSecretBytes limits the keys and values of one version of a secret together.
const MaxSecretBytes = 1 << 20

const (
	maxSecretKeys = 256 // per version
	maxSecretRefs = 256 // per template
	maxPathBytes  = 1024
)

// secretNamePattern matches the names and keys that Kubernetes or Google Secret Manager allow.
var secretNamePattern = regexp.MustCompile(`^[\w.-]+$`)

// CheckSecretName returns an error unless name can name a secret.
func CheckSecretName(name string) error { return checkSecretIdentifier("name", name) }

// checkSecretIdentifier validates a secret's name or key. A valid one is safe as a file name.
func checkSecretIdentifier(kind, s string) error {
	if len(s) > 253 || !secretNamePattern.MatchString(s) || s == "." || s == ".." {
		// The text is not quoted, because it may be a value that was given in place of a name.
		return naming.Invalidf("use 1 to 253 letters, digits, dots, dashes and underscores",
			"invalid secret %s", kind)
	}
	return nil
}

// SecretValues holds the values of one version of a secret, by key.
type SecretValues map[string][]byte

// Keys returns the keys in order.
func (v SecretValues) Keys() []string { return slices.Sorted(maps.Keys(v)) }

// Validate returns an error if v is empty, is too large or has an invalid key.
func (v SecretValues) Validate() error {
	if len(v) == 0 || len(v) > maxSecretKeys {
		return naming.Invalidf("", "a secret must have 1 to %d values, not %d", maxSecretKeys, len(v))
	}
	size := 0
	for key, value := range v {
		if err := checkSecretIdentifier("key", key); err != nil {
			return err
		}
		size += len(key) + len(value)
	}
	if size > MaxSecretBytes {
		return naming.Invalidf("", "the secret is too large: the limit is %d bytes", MaxSecretBytes)
	}
	return nil
}

// PullSecretKey is the key under which a pull secret holds its credentials, as in Kubernetes.
const PullSecretKey = ".dockerconfigjson"

// RegistryCredentials returns the Docker config.json file in the pull secret with the given name.
func (v SecretValues) RegistryCredentials(name string) ([]byte, error) {
	for _, key := range v.Keys() {
		if len(v) == 1 || key == PullSecretKey || key == "config.json" {
			return v[key], nil
		}
	}
	return nil, naming.Invalidf("run: fairlead secret set "+name+" --from-file ~/.docker/config.json",
		"pull secret %s has several keys, and none is config.json", name)
}

// SecretSelector identifies the values that a host fetches for one reference to a secret.
type SecretSelector struct {
	Name    string
	Version int    // zero means the latest
	Key     string // empty means all keys
}

// Selector returns the values that r delivers. r must be resolved.
func (r SecretRef) Selector() SecretSelector {
	return SecretSelector{Name: r.Name, Version: r.ResolvedVersion, Key: r.Key}
}

// ResolvedSecrets returns [Template.AllSecrets] without the optional ones that did not exist at the deploy.
func (t Template) ResolvedSecrets() []SecretRef {
	return slices.DeleteFunc(t.AllSecrets(), func(r SecretRef) bool { return r.ResolvedVersion <= 0 })
}

// SecretSelectors returns every secret that a host needs to run t, including the pull secret.
func (t Template) SecretSelectors() (all []SecretSelector) {
	for _, r := range t.ResolvedSecrets() {
		all = append(all, r.Selector())
	}
	for _, name := range t.PullSecrets() {
		all = append(all, SecretSelector{Name: name})
	}
	return all
}

// FileAccess returns the owner and mode of the secret file at the clean path.
func (t Template) FileAccess(file string) (access FileAccess) {
	for _, r := range t.Secrets {
		if target := path.Clean(r.Path); target == file || r.AllKeys && target == path.Dir(file) {
			access = r.FileAccess
		}
	}
	return access
}

// IsConfiguration reports whether r, one of t's references, is to a ConfigMap, or to the files or a config of a Compose
// service. Those are stored as secrets, but belong to the program.
func (t Template) IsConfiguration(r SecretRef) bool {
	return strings.HasPrefix(r.Name, "configmap.") || t.HoldsMountedFiles(r.Name)
}

// HoldsMountedFiles reports whether a secret has the files or a config that a Compose service mounts. They may be its
// code, so only an apply changes them: any other deploy keeps the version that it inherits.
func (t Template) HoldsMountedFiles(secret string) bool {
	ofApplication := t.Application != "" && strings.HasPrefix(secret, t.Application+"-")
	return ofApplication && slices.Contains([]string{".files", ".config"}, path.Ext(secret))
}

// ArgumentVariablePrefix begins the names of some secret variables. If an argument of a Compose command contains a
// credential, it is moved into such a variable.
const ArgumentVariablePrefix = "COMPOSE_ARG_"

// InstanceSecrets holds the secret values that an instance receives.
type InstanceSecrets struct {
	Env   map[string]string
	Files map[string][]byte // by path
}

// ExpandSecrets converts the main container's references to variables and files. As with Kubernetes' envFrom,
// a reference to all keys omits invalid variable names and those that t sets explicitly.
func (t Template) ExpandSecrets(read func(SecretSelector) (SecretValues, error)) (InstanceSecrets, error) {
	out := InstanceSecrets{Env: map[string]string{}, Files: map[string][]byte{}}
	named := map[string]string{}
	t.Sidecars = nil
	for _, r := range t.ResolvedSecrets() {
		values, err := read(r.Selector())
		if err != nil {
			return InstanceSecrets{}, err
		}
		if !r.AllKeys && len(values) != 1 {
			return InstanceSecrets{}, naming.Invalidf("select one of: "+strings.Join(values.Keys(), ", "),
				"secret %s has %d keys, but none was selected", r.Name, len(values))
		}
		for key, value := range values {
			switch {
			case r.Path != "" && r.AllKeys:
				out.Files[path.Join(r.Path, key)] = value
			case r.Path != "":
				out.Files[path.Clean(r.Path)] = value
			case !r.AllKeys:
				named[r.Env] = variableValue(value)
			case CheckEnvName(r.Env+key) == nil:
				out.Env[r.Env+key] = variableValue(value)
			}
		}
	}
	for name := range t.Env {
		delete(out.Env, name)
	}
	maps.Copy(out.Env, named)
	return out, cmp.Or(Template{Env: out.Env}.checkEnv(), checkNotNested(out.Files))
}

// variableValue removes the line ending that echo and editors add to a single line.
func variableValue(value []byte) string {
	if line, rest, found := bytes.Cut(value, []byte("\n")); found && len(rest) == 0 {
		value = bytes.TrimSuffix(line, []byte("\r"))
	}
	return string(value)
}

func checkNotNested(files map[string][]byte) error {
	for file := range files {
		for dir := path.Dir(file); dir != "." && dir != "/"; dir = path.Dir(dir) {
			if _, isFile := files[dir]; isFile {
				return naming.Invalidf("", "secret path %s is both a file and a directory", dir)
			}
		}
	}
	return nil
}

func (t Template) checkSecrets() error {
	if len(t.Secrets) > maxSecretRefs {
		return naming.Invalidf("", "too many secrets: %d (the limit is %d)", len(t.Secrets), maxSecretRefs)
	}
	type target struct{ env, path string }
	taken := map[target]bool{}
	for _, r := range t.Secrets {
		if err := cmp.Or(r.checkSelection(), t.checkSecretTarget(r), t.checkFileAccess(r)); err != nil {
			return err
		}
		to := target{r.Env, path.Clean(r.Path)}
		if _, plain := t.Env[r.Env]; !r.AllKeys && (plain || taken[to]) {
			return naming.Invalidf("remove one of the two definitions",
				"%s is set both from secret %s and to another value", cmp.Or(r.Path, r.Env), r.Name)
		}
		taken[to] = taken[to] || !r.AllKeys
	}
	return nil
}

func (r SecretRef) checkSelection() error {
	switch err := CheckSecretName(r.Name); {
	case err != nil:
		return err
	case r.Version < 0:
		return naming.Invalidf("", "invalid version %d of secret %s", r.Version, r.Name)
	case r.Key == "":
		return nil
	case r.AllKeys:
		return naming.Invalidf("", "a reference to secret %s selects both one key and all keys", r.Name)
	}
	return checkSecretIdentifier("key", r.Key)
}

// checkSecretTarget validates the variable or file to which r is delivered.
func (t Template) checkSecretTarget(r SecretRef) error {
	clean := path.Clean(r.Path)
	switch {
	case r.Path == "" && r.Env == "" && r.AllKeys:
		return nil
	case r.Path == "":
		return CheckEnvName(r.Env)
	case r.Env != "":
		return naming.Invalidf("", "a reference to secret %s has both a variable and a path", r.Name)
	case len(r.Path) > maxPathBytes, strings.ContainsRune(r.Path, 0), clean == "/", clean == ".":
		return naming.Invalidf("", "invalid path %q for secret %s", r.Path, r.Name)
	case t.IsContainer() && !path.IsAbs(r.Path):
		return naming.Invalidf("use a path such as /run/secrets/"+r.Name,
			"secret path %q must be absolute in a container", r.Path)
	case t.IsContainer() && IsReservedPath(clean):
		return reservedPathError(r.Path)
	case !t.IsContainer() && !filepath.IsLocal(r.Path):
		return naming.Invalidf("use a relative path such as ./secrets/"+r.Name+", or deploy an image",
			"secret path %q is outside the instance's directory", r.Path)
	case !t.IsContainer() && path.IsAbs(t.Dir):
		return naming.Invalidf("use --source instead of --dir, or deliver the secret as a variable",
			"cannot create secret file %q in %s, which instances share", r.Path, t.Dir)
	}
	return nil
}
