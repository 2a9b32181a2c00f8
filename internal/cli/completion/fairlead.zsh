#compdef fairlead
# Completion of the fairlead command for zsh.
_fairlead() {
  local -a candidates
  candidates=(${(f)"$(${~words[1]} completion zsh -- "${(@Q)words[2,CURRENT]}" 2>/dev/null)"})
  if (( $#candidates )); then
    candidates=("${(@)candidates//:/\\:}")
    candidates=("${(@)candidates/$'\t'/:}")
    local -a kinds=(${(M)candidates:#*/}) # a name follows KIND/ without a space
    candidates=(${candidates:#*/})
    _describe fairlead candidates -- kinds -S ''
  else
    compset -P '--*='
    _files
  fi
}
if [[ $funcstack[1] == _fairlead ]]; then
  _fairlead "$@"
else
  compdef _fairlead fairlead
fi
