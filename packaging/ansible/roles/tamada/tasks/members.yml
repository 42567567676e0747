---
# Sets tamada_members and tamada_leader.
- name: Wait for the members
  block:
    - name: Wait for the leader and the replicas (`tamadactl why` shows the progress)
      ansible.builtin.command: tamadactl list --strict --format=json
      check_mode: false
      changed_when: false
      register: tamada_list
      vars:
        tamada_leading: "{{ tamada_members | selectattr('Role', 'search', 'Leader') | selectattr('State', 'in', ['running', 'streaming']) }}"
        tamada_exempt: "{{ tamada_members | selectattr('Tags.nostream', 'defined') | selectattr('Tags.nostream') }}"
        tamada_ready: "{{ (tamada_leading + tamada_exempt + tamada_members | selectattr('State', 'eq', 'streaming') | list) | map(attribute='Member') }}"
      # Exit code 2 is from a tamadactl that is too old.
      until: >-
        tamada_list.rc == 2 or tamada_list.rc == 0 and tamada_leading | length > 0
        and tamada_awaited | map(attribute='name') | list is subset(tamada_ready)
      retries: '{{ tamada_attempts | default(tamada_retries) }}'
      delay: '{{ tamada_delay }}'
  rescue:
    - name: Ask the cluster why they are not ready
      ansible.builtin.command: tamadactl why
      check_mode: false
      changed_when: false
      failed_when: true
