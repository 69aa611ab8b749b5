-- Forward authentication in HAProxy. A request for which `ask` neither replies nor sets `txn.admitted` gets 503.

-- selene: allow(undefined_variable)
local haproxy = core

-- The client's headers that the sign-in gets, each with the separator of its values.
local FORWARDED = {
  ["accept"] = ", ",
  ["authorization"] = ", ",
  ["cookie"] = "; ",
  ["proxy-authorization"] = ", ",
  ["user-agent"] = " ",
  ["x-forwarded-for"] = ", ",
  ["x-forwarded-proto"] = ", ",
  ["x-requested-with"] = ", ",
}
-- The headers of a refusal that the client gets.
local RETURNED = { "location", "proxy-authenticate", "retry-after", "set-cookie", "www-authenticate" }

local function question(txn)
  local sent, headers = txn.http:req_get_headers(), {}
  for name, separator in pairs(FORWARDED) do
    -- HAProxy numbers the values from 0.
    headers[name] = sent[name] and { table.concat(sent[name], separator, 0) }
  end
  -- The sign-in's rules must see the name by which the request was routed, however the client spelled it.
  headers["x-forwarded-host"] = { txn:get_var("txn.host") .. (sent.host[0]:match(":%d+$") or "") }
  headers["x-forwarded-uri"] = { txn.f:pathq() or "/" }
  headers["x-forwarded-method"] = { txn.f:method() }
  return headers
end

local function refuse(txn, answer)
  local reply = txn:reply({ status = answer.status, body = "the sign-in has not admitted this request\n" })
  reply:add_header("content-type", "text/plain")
  reply:add_header("cache-control", "no-store")
  for _, name in ipairs(RETURNED) do
    local values = answer.headers[name]
    for at = 0, values and #values or -1 do
      reply:add_header(name, values[at])
    end
  end
  txn:done(reply)
end

local function admit(txn, answer, copied)
  for name in copied:gmatch("[^,]+") do
    txn.http:req_del_header(name)
    if answer.headers[name] then
      txn.http:req_add_header(name, table.concat(answer.headers[name], ",", 0))
    end
  end
  -- A refreshed session must reach the client.
  if answer.headers["set-cookie"] then
    txn:set_var("txn.cookies", table.concat(answer.headers["set-cookie"], "\n", 0))
  end
  txn:set_var("txn.admitted", true)
end

haproxy.register_action("ask", { "http-req" }, function(txn, socket, url, copied)
  -- The answer to HEAD has no body, with which one tenant could fill the memory of everyone's proxy.
  local answer = haproxy.httpclient():head({ dst = socket, url = url, headers = question(txn), timeout = 10000 })
  if answer.status >= 200 and answer.status < 300 then
    admit(txn, answer, copied)
  elseif answer.status >= 300 and answer.status < 500 then
    refuse(txn, answer)
  end
end, 3)

haproxy.register_action("pass-cookies", { "http-res" }, function(txn)
  for cookie in txn:get_var("txn.cookies"):gmatch("[^\n]+") do
    txn.http:res_add_header("set-cookie", cookie)
  end
  -- No shared cache may keep a session.
  txn.http:res_set_header("cache-control", "no-store")
end)
