update token set token = substr(token, 10) where token glob 'stand-in_*';
