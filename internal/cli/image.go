package cli

import (
	"fmt"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/image"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

type secretSetRegistryCmd struct {
	Name          string `arg:"" help:"Name of the secret."`
	Server        string `required:"" placeholder:"HOST[:PORT]" help:"The registry, such as ghcr.io or docker.io."`
	Username      string `required:"" placeholder:"NAME" help:"Account on the registry."`
	PasswordStdin bool   `required:"" help:"Read the password or token from standard input."`
}

func (cmd *secretSetRegistryCmd) Run(c *invocation, cl *client) error {
	password, err := c.readSecretFile("-")
	if err != nil {
		return errcode.Wrap(errcode.Invalid, "pipe the password to this command", err)
	}
	token := strings.TrimRight(string(password), "\r\n")
	creds, err := image.NewCredentials(cmd.Server, cmd.Username, token)
	if err != nil {
		return err
	}
	if image.Expires(cmd.Server, token) { // not refused, because a timer may set it again
		fmt.Fprintf(c.env.Stderr, "warning: hosts cannot pull images once this password expires; %s\n", image.TokenAdvice(cmd.Server))
	}
	return setSecret(c, cl, cmd.Name, workload.SecretValues{workload.PullSecretKey: creds})
}

// shortImage abbreviates the digest in an image reference.
func shortImage(reference string) string {
	if name, digest, ok := strings.Cut(reference, "@"); ok {
		return name + "@" + shortDigest(digest)
	}
	return reference
}
