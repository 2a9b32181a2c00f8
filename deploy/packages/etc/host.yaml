# Settings of fairlead@host.service. Each key is a flag of `fairlead host --help`.
# Every user can read this file, so put FAIRLEAD_TOKEN=JOIN_TOKEN in /etc/fairlead/host.env, with mode 0600.

#name: h-1
#control: [10.0.0.5:7700]
#zone: a

# The IP address at which gateways reach instances. It is required unless the control plane is on this machine.
#advertise: 10.0.0.7

# Directories that containers may mount.
#volume: {media: /srv/media}
