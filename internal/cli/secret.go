package cli

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/compose"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

type secretCmd struct {
	List        secretListCmd        `cmd:"" help:"List the secrets, without their values."`
	Set         secretSetCmd         `cmd:"" help:"Create a secret, or add a version that replaces all of its values."`
	SetRegistry secretSetRegistryCmd `cmd:"" name:"set-registry" help:"Store image registry credentials, for use with deploy --pull-secret."`
}

type secretListCmd struct{}

func (*secretListCmd) Run(c *invocation, cl *client) error { return listSecrets(c, cl) }

type secretSetCmd struct {
	Name        string   `arg:"" help:"Name of the secret."`
	FromFile    []string `sep:"none" placeholder:"[KEY=]FILE" help:"Read a value from a file, or from standard input if FILE is -. KEY defaults to the file's name. May be repeated. Default: standard input, with the key 'value'."`
	FromEnvFile string   `placeholder:"FILE" help:"Read values from a .env file, as Compose does."`
}

func (cmd *secretSetCmd) Run(c *invocation, cl *client) error {
	name, err := c.expandSecretName(cl, cmd.Name)
	if err = cmp.Or(err, workload.CheckSecretName(name)); err != nil {
		return err
	}
	values, err := cmd.readValues(c)
	if err != nil {
		return err
	}
	return setSecret(c, cl, name, values)
}

func setSecret(c *invocation, cl *client, secret string, values workload.SecretValues) error {
	req := &fairleadv1.SetSecretRequest{Name: secret, Values: values}
	return callAndPrint(c, cl.secrets.SetSecret, req, func(m *fairleadv1.SetSecretResponse) {
		version := latestSecretVersion(m.GetSecret()).GetVersion()
		if m.GetUnchanged() {
			c.out.line("secret %s is unchanged at version %d", secret, version)
		} else {
			c.out.line("secret %s is now at version %d", secret, version)
		}
		outdated := slices.DeleteFunc(m.GetSecret().GetUsers(), func(u *fairleadv1.SecretUser) bool {
			return u.GetVersion() == 0 || m.GetUnchanged() // pull secrets need no deploy
		})
		for _, name := range activeServices(outdated) {
			c.out.line("%s uses an older version. To update it, run `fairlead deploy %[1]s`.", name)
		}
	})
}

func (cmd *secretSetCmd) readValues(c *invocation) (workload.SecretValues, error) {
	values, files := workload.SecretValues{}, cmd.FromFile
	if cmd.FromEnvFile != "" {
		text, err := c.readSecretFile(cmd.FromEnvFile)
		if err != nil {
			return nil, err
		}
		vars, err := compose.ReadVariables(fileLabel(cmd.FromEnvFile), text, os.Environ(), nil)
		if err != nil {
			return nil, err
		}
		for key, value := range vars {
			values[key] = []byte(value)
		}
	} else if len(files) == 0 {
		files = []string{"-"}
	}
	for _, arg := range files {
		key, file := splitSecretFileArg(arg)
		if _, exists := values[key]; exists {
			return nil, errcode.New(errcode.Invalid, "use --from-file KEY=FILE", "key %q is given twice", key)
		}
		var err error
		if values[key], err = c.readSecretFile(file); err != nil {
			return nil, err
		}
	}
	return values, values.Validate()
}

// splitSecretFileArg parses [KEY=]FILE.
func splitSecretFileArg(arg string) (key, file string) {
	switch key, file, found := strings.Cut(arg, "="); {
	case found && !strings.Contains(key, "/"):
		return key, file
	case arg == "-":
		return "value", arg
	}
	return filepath.Base(arg), arg
}

// readSecretFile reads a file, or stdin if name is "-". It refuses empty input, which usually means
// that the command that should have produced it failed.
func (inv *invocation) readSecretFile(name string) ([]byte, error) {
	const hint = "use --from-file FILE, or pipe the value to this command"
	if inv.wouldPrompt(name) {
		return nil, errcode.New(errcode.Invalid, hint, "no value specified")
	}
	data, err := inv.readInput(name, workload.MaxSecretBytes)
	if err == nil && len(data) == 0 {
		return nil, errcode.New(errcode.Invalid, hint, "%s is empty", fileLabel(name))
	}
	return data, err
}

func listSecrets(c *invocation, cl *client) error {
	req := &fairleadv1.ListSecretsRequest{}
	return callAndPrint(c, cl.secrets.ListSecrets, req, func(m *fairleadv1.ListSecretsResponse) {
		ifEmpty := "No secrets found. Create one with `fairlead secret set NAME`."
		printList(c.out, "SECRET VERSION KEYS UPDATED USED-BY", ifEmpty, m.GetSecrets(), func(s *fairleadv1.Secret) []string {
			v := latestSecretVersion(s)
			return []string{
				s.GetName(), fmt.Sprint(v.GetVersion()), fmt.Sprint(len(v.GetKeys())),
				formatTime(v.GetCreatedAt()), orDash(strings.Join(activeServices(s.GetUsers()), ",")),
			}
		})
	})
}

func describeSecret(c *invocation, cl *client, name string) error {
	req := &fairleadv1.GetSecretRequest{Name: name}
	return callAndPrint(c, cl.secrets.GetSecret, req, func(m *fairleadv1.GetSecretResponse) {
		var versions, users [][]string
		for _, v := range slices.Backward(m.GetSecret().GetVersions()) {
			versions = append(versions, []string{
				fmt.Sprint(v.GetVersion()), formatTime(v.GetCreatedAt()), orDash(v.GetCreatedBy()),
				strings.Join(v.GetKeys(), ","),
			})
		}
		c.out.printTable("VERSION CREATED BY KEYS", versions)
		for _, u := range m.GetSecret().GetUsers() {
			version := cmp.Or(formatIfSet("%d", u.GetVersion()), "latest")
			users = append(users, []string{u.GetService(), orDash(u.GetRevision()), version, yesNo(u.GetActive())})
		}
		if len(users) > 0 {
			c.out.line("")
			c.out.printTable("SERVICE REVISION VERSION IN-USE", users)
		}
	})
}

func deleteSecret(c *invocation, cl *client, name string) error {
	req := &fairleadv1.DeleteSecretRequest{Name: name}
	return callAndPrint(c, cl.secrets.DeleteSecret, req, func(m *fairleadv1.DeleteSecretResponse) {
		c.out.line("secret %s deleted", name)
		printIfSet(c.out, "You can no longer roll back to %s.", strings.Join(m.GetAffectedRevisions(), ", "))
	})
}

func latestSecretVersion(s *fairleadv1.Secret) *fairleadv1.SecretVersion {
	if versions := s.GetVersions(); len(versions) > 0 {
		return versions[len(versions)-1]
	}
	return nil
}

// activeServices returns the sorted names of the services with an active user.
func activeServices(users []*fairleadv1.SecretUser) (names []string) {
	for _, u := range users {
		if u.GetActive() {
			names = append(names, u.GetService())
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
