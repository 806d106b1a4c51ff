# Users, roles and permissions. Authentication is off again at the end.
client_has 3.5 || return 0
e auth status
e auth enable
e user add root:r
e user add root:r
e user add ann --new-user-password a:1
e user add service --no-password
e_with user add bob --interactive=false <<<b
e user list
e role add shop
e role add shop
e role grant-permission shop readwrite --prefix u/shop/
e role grant-permission shop read u/a u/c
e role grant-permission shop write u/log
e role grant-permission shop read --from-key z
e role grant-permission shop read u/c u/a
e role grant-permission nothing read u/a
e role get shop
e role get nothing
e user grant-role ann shop
e user grant-role ann nothing
e user grant-role nobody shop
e user get ann --detail
e --user ann --password a:1 put u/before 1
e auth enable

root=(--user root:r)
ann=(--user ann --password a:1)
e "${root[@]}" auth status
e "${root[@]}" role list
e "${root[@]}" role get root
e get u/a
e member list
e --user ann:wrong get u/a
e --user nobody:x get u/a
e --user service:x get u/a
e "${ann[@]}" put u/shop/1 one
e "${ann[@]}" get --prefix u/shop/
e "${ann[@]}" get --prefix u/
e "${ann[@]}" put u/log line
e "${ann[@]}" put u/log line --prev-kv
e "${ann[@]}" get u/log
e "${ann[@]}" del u/a
e "${ann[@]}" watch u/log
e "${ann[@]}" compact 1
e "${ann[@]}" user get ann
e "${ann[@]}" user get root
e "${ann[@]}" role get shop
e "${ann[@]}" user add eve:e
e "${ann[@]}" auth disable
e_with "${ann[@]}" txn <<'TXN'

put u/shop/2 two
put u/other two


TXN
e_with "${root[@]}" user passwd bob --interactive=false <<<c
e --user bob:b get u/a
e --user bob:c get u/a
e "${root[@]}" role revoke-permission shop --prefix u/shop/
e "${root[@]}" role revoke-permission shop --prefix u/shop/
e "${ann[@]}" put u/shop/1 two
e "${root[@]}" user revoke-role ann shop
e "${root[@]}" user revoke-role ann shop
e "${root[@]}" user revoke-role root root
e "${root[@]}" user delete root
e "${root[@]}" role delete root
e "${root[@]}" role delete shop
e "${root[@]}" user delete ann
e "${ann[@]}" get u/a
e "${root[@]}" auth disable
e auth status
e get u/shop/1
